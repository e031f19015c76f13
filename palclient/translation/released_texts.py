"""The released gettext IDs of reworded texts, which keep existing catalogs working.

When you reword a text in ``translate`` or ``mark``, add an entry and keep its placeholders. Leave
any existing entry in place: the entries of a text that was reworded twice form a chain.
"""

# Text -> the ID that an earlier release used for it. Grouped by the module of the current text.
RELEASED_IDS = {
    # user_messages.py, errors.py
    (
        "The server that responded does not offer a secure connection (TLS), but your settings or"
        " the address that you entered require one. Check your network or VPN connection and the"
        " name of the server, or ask your administrator."
    ): (
        "The license server does not offer a secure connection (TLS), but your settings or the"
        " address that you entered require one. Check the name of the server, or ask your"
        " administrator."
    ),
    (
        "The server that responded has a certificate from an authority that this computer does not"
        " trust. Check your network or VPN connection, or ask your administrator."
    ): (
        "The license server's certificate was issued by an authority that this computer does not"
        " trust. Ask your administrator to add it as a trusted authority."
    ),
    (
        "Could not establish a secure connection to the license server. Check your network or VPN"
        " connection, the server name and this computer's date, or ask your administrator."
    ): (
        "Could not establish a secure connection to the license server. Check the server name and"
        " this computer's date, or ask your administrator."
    ),
    (
        "Too few licenses for {feature} are free, or others are ahead of you in the queue."
        " Try again later."
    ): "All licenses for {feature} are in use. Try again when one is free.",
    "Your administrator has revoked your license for {feature}. Save your work, and try again.": (
        "Your administrator has taken back your license for {feature}. Save your work, and start"
        " the program again."
    ),
    (
        "An access key is required to use {feature}, and this computer's key is missing or"
        " incorrect. Ask your administrator for the key."
    ): (
        "A license for {feature} needs an access key, and that of this computer is missing or"
        " wrong. Ask your administrator for the key."
    ),
    (
        "An email program has changed this license in too many places to repair it. Ask your"
        " supplier to send it as an attachment."
    ): (
        "A mail program has changed this license in so many places that its repair has reached the"
        " limit. Ask your supplier to send it as an attached file."
    ),
    "Another program or window is using the borrowed license. Close it, and try again.": (
        "Another program or window uses the borrowed license. Close it, and try again."
    ),
    (
        "Could not establish a secure connection to the license server. Check the server name and"
        " this computer's date, or ask your administrator."
    ): (
        "No secure connection to the license server can be made. Check the name of the server and"
        " the date of this computer, or ask your administrator."
    ),
    "If they are already correct, ask your supplier for a newly issued license.": (
        "If they are right, ask your supplier for a newly issued license."
    ),
    (
        "The borrowed license belongs to another computer or user, or was changed, so it cannot be"
        " returned here. It will expire automatically."
    ): (
        "The borrowed license belongs to another computer or user, or was changed, so it cannot be"
        " returned here. It ends by itself."
    ),
    (
        "The license file is valid, but could not be saved on this computer. Ask your"
        " administrator."
    ): (
        "The license file is good, but could not be saved on this computer. Ask your administrator."
    ),
    (
        "The license file was saved with a .txt extension, which Windows may hide. Remove the"
        " extension, or ask your administrator."
    ): (
        "The license file was saved with .txt at the end of its name, which Windows may hide."
        " Remove that ending, or ask your administrator."
    ),
    (
        "The license is currently being borrowed or returned. Check your network connection, and"
        " try again in a moment."
    ): (
        "The license is just being borrowed or returned. Check your network connection, and try"
        " again in a moment."
    ),
    (
        "The license is damaged at line {lines}, so part of it cannot be used. Copy the entire"
        " license text, and install it again."
    ): (
        "The license is damaged at line {lines}, so a part of it cannot be used. Copy all of it,"
        " from its first character to its last, and install it again."
    ),
    "The license server did not respond in time. Try again, or ask your administrator.": (
        "The license server did not answer in time. Try again, or ask your administrator."
    ),
    "The license server name is not valid. Ask your administrator for the correct name.": (
        "The name of the license server has a mistake. Ask your administrator for the right one."
    ),
    (
        "The license server's certificate was issued by an authority that this computer does not"
        " trust. Ask your administrator to add it as a trusted authority."
    ): (
        "The certificate of the license server is from an authority that this computer does not"
        " know. Ask your administrator to make it trusted."
    ),
    (
        "The license servers cannot grant licenses at the moment. Try again in a minute, or ask"
        " your administrator."
    ): (
        "The license servers cannot give out licenses at the moment. Try again in a minute, or ask"
        " your administrator."
    ),
    "The license was released because the program was not used for a while.": (
        "The license was given back, because the program was not used for a while."
    ),
    (
        "The program and the license server could not communicate correctly. Ask your"
        " administrator."
    ): ("The program and the license server do not understand each other. Ask your administrator."),
    "The program has released its license. Restart the program to get a new one.": (
        "The program has given its license back. Start it again to get one."
    ),
    (
        "This action requires more {feature} licenses than are available to you. Contact your"
        " administrator."
    ): ("This needs more licenses for {feature} than you can get. Ask your administrator."),
    "This computer's clock was set back. Correct the date and time, and try again.": (
        "The clock of this computer was set back. Correct the date and time, and try again."
    ),
    (
        "This computer's license server is set elsewhere, so you cannot change it here. Ask your"
        " administrator."
    ): (
        "The license server of this computer is set elsewhere, so you cannot change it here. Ask"
        " your administrator."
    ),
    (
        "This file is a raw email message. Open it in your email program, and save the license"
        " from there."
    ): (
        "This file is the source of a whole mail. Open it in your mail program, and save the"
        " license from there."
    ),
    (
        "This is a quoted email: its lines begin with >. Use the license exactly as your supplier"
        " sent it."
    ): ("This is a quoted mail: its lines begin with >. Use the license as your supplier sent it."),
    (
        "This license is installed on your computer and works offline, so you do not need to"
        " borrow it."
    ): ("This license is on your computer and works without a network, so you need not borrow it."),
    "This part of the program does not have its own license. Report this to your supplier.": (
        "This part of the program has no license of its own. Tell your supplier."
    ),
    (
        "You or your group have reached the limit on licenses for {feature}. Close the program"
        " elsewhere, or ask your administrator."
    ): (
        "You or your group already use as many licenses for {feature} as you may. Close the"
        " program elsewhere, or ask your administrator."
    ),
    (
        "Your borrowed license has expired. Save your work, and connect to your license server's"
        " network."
    ): (
        "The time for which you borrowed the license is over. Save your work, and connect to the"
        " network of your license server."
    ),
    (
        "Your saved license server cannot be used. Your administrator has configured a different"
        " one: {servers}"
    ): (
        "The license server that is saved for you cannot be used. Your administrator has set"
        " another one: {servers}"
    ),
    (
        "License files cannot be larger than 4 MiB. Use only the license that your supplier sent"
        " you."
    ): (
        "This is larger than 4 MiB, the limit for a license. Use only the license that your"
        " supplier sent you."
    ),
    (
        "The trial license included with this program cannot be used. Reinstall the program, or"
        " contact your supplier."
    ): (
        "The trial that comes with this program cannot be used. Install the program again, or ask"
        " your supplier."
    ),
    ("The license for {feature} has expired. Contact your supplier to renew it."): (
        "The license for {feature} has ended. Ask your supplier to renew it."
    ),
    (
        "The license for {feature} is not valid yet. Check this computer's date and time, or"
        " contact your supplier."
    ): (
        "The license for {feature} is not valid yet. Check the date of this computer, or ask your"
        " supplier."
    ),
    (
        "The trial's start date could not be saved on this computer. Ask your administrator to"
        " check your settings folder."
    ): (
        "The trial cannot be recorded on this computer. Ask your administrator to check your"
        " settings folder."
    ),
    (
        "This is not a single-computer license. If it is a server license, give it to your"
        " administrator; otherwise, contact your supplier."
    ): (
        "The license file is not for a single computer. Give it to your administrator if it is for"
        " a license server, or ask your supplier."
    ),
    (
        "The license for {feature} could not be renewed because the program was unresponsive or"
        " suspended, or the computer was asleep. Save your work, and try again."
    ): (
        "The license for {feature} could not be renewed because the program was not running: it"
        " was busy or paused, or the computer was asleep. Save your work, and try again."
    ),
    (
        "The remaining licenses for {feature} are reserved for other users. Wait for a license to"
        " become available, or contact your administrator."
    ): (
        "The free licenses for {feature} are reserved for others. Wait for another one, or ask"
        " your administrator."
    ),
    ("The license server denied the request for {feature}. Contact your administrator."): (
        "The license server has refused a license for {feature}. Ask your administrator."
    ),
    # dialog/
    # dialog/controller/, dialog/services/
    "An access key is a single word. Copy it exactly as your administrator sent it.": (
        "An access key is one word. Copy it again, as your administrator sent it."
    ),
    "Contacting the license server": ("Asking the license server"),
    "The ID was copied. Paste it into your order.": ("The ID is copied. Paste it into your order."),
    "The address was copied.": ("The address is copied."),
    "The clipboard does not contain a license. Copy the entire license text first.": (
        "The clipboard has no license. Copy the whole text of your license first."
    ),
    "The details were copied. Paste them into your message.": (
        "The details are copied. Paste them into your message."
    ),
    "The license was returned. The program now needs a network connection.": (
        "The license is returned. The program needs the network again."
    ),
    "The name was not valid. Check the suggested correction.": (
        "The name had a mistake. Check the corrected name."
    ),
    "The server did not accept this key.": ("The server has not accepted this key."),
    (
        "The server was saved, but it has no license available for you right now. The program will"
        " keep using its current license."
    ): (
        "The server was saved, but all its licenses are in use. The program will keep using its"
        " current license."
    ),
    (
        "The server was saved, but all its licenses are in use. The program will keep using its "
        "current license."
    ): (
        "The server is saved, but all its licenses are in use. The program goes on with the "
        "present license."
    ),
    "This is not a valid license server name. Use the format shown in the example.": (
        "This is not the name of a license server. Write it as in the example."
    ),
    "This key does not include a license for {feature}.": (
        "This key has no license for {feature}."
    ),
    (
        "This server is part of a three-server cluster, so all three addresses were added. You"
        " can then get a license even if one server is down."
    ): (
        "This server is one of three, which are now in the field. With all three you get a "
        "license also while one is down."
    ),
    ("{feature} has been deactivated on this computer. You can now use your key on another one."): (
        "{feature} is deactivated here. You can now use your key on another computer."
    ),
    # keys/shop.py
    "To license an offline computer, email its ID to your supplier.": (
        "A computer that stays offline can get a license by mail: send its ID to your supplier."
    ),
    # dialog/services/lease_snapshot.py
    (
        "Your administrator has revoked your license for {feature}. Close this window, save your"
        " work, and then try again."
    ): "Your administrator has revoked your license for {feature}.",
    "Your administrator has revoked your license for {feature}.": (
        "Your administrator has taken back your license for {feature}."
    ),
    # dialog/services/lease_snapshot.py: these fall back to the message of the error.
    (
        "The license was lost. Close this window, save your work, and then check your network"
        " connection or ask your administrator."
    ): (
        "The program no longer has its license. Save your work, and check your network connection"
        " or ask your administrator."
    ),
    (
        "The license for {feature} could not be renewed because the program was unresponsive or"
        " suspended, or the computer was asleep. Close this window, save your work, and then try"
        " again."
    ): (
        "The license for {feature} could not be renewed because the program was not running: it was"
        " busy or paused, or the computer was asleep. Save your work, and try again."
    ),
    (
        "Your borrowed license has expired. Close this window, save your work, and then connect to"
        " your license server's network."
    ): (
        "The time for which you borrowed the license is over. Save your work, and connect to the"
        " network of your license server."
    ),
    (
        "The license or trial for {feature} has ended. Close this window, save your work, and then"
        " ask your supplier for a new license."
    ): (
        "The license or trial for {feature} has ended. Save your work, and ask your supplier for a"
        " new license."
    ),
    # dialog/pages/
    (
        "Too few licenses for {feature} are free, or others are ahead of you in the queue."
        " You can wait for your turn."
    ): "You can wait until a license for {feature} becomes available.",
    (
        "Too few licenses for {feature} are free, or others are ahead of you in the queue."
        " The program will continue when it is your turn."
    ): "The program will continue as soon as a license for {feature} becomes available.",
    "All licenses are in use": "No license is free",
    "No license is available to you right now": "No license is free",
    "Could not get a license": "You cannot get a license",
    "Waiting for the license server": "The license server is not available",
    "You can wait until a license for {feature} becomes available.": (
        "All licenses for {feature} are in use. Try again when one is free."
    ),
    "The program will continue as soon as a license for {feature} becomes available.": (
        "All licenses for {feature} are in use. The program will continue as soon as one becomes"
        " available."
    ),
    (
        "When you ask for help, use the button below to copy a technical report, and paste it"
        " into your message."
    ): "Include the details when you ask for help.",
    "After that, the program will get its license from your license server.": (
        "Afterwards the program gets its license from your license server."
    ),
    "After that, the program will need your license server.": (
        "Afterwards the program needs your license server."
    ),
    "After that, the program will use the license that you entered.": (
        "Afterwards the program goes on with the license that you have entered."
    ),
    (
        "All licenses for {feature} are in use. The program will continue as soon as one becomes"
        " available."
    ): (
        "All licenses for {feature} are in use. The program continues as soon as one is free for"
        " you."
    ),
    (
        "Ask your administrator for the server name, such as 27000@lic1. If there are three"
        " servers, separate them with commas."
    ): (
        "Your administrator knows its name, such as 27000@lic1. If there are three servers,"
        " separate them with commas."
    ),
    "Buy {feature}, or enter a license if you already have one.": (
        "Buy {feature}, or enter a license that you have."
    ),
    "Choose the license file that you received, or paste its text.": (
        "Choose the license file that you got, or paste its text."
    ),
    "If this computer has its own license, it does not need a license server.": (
        "With a license of its own, this computer needs no license server."
    ),
    "Include the details when you ask for help.": (
        "When you ask for help, send the details along."
    ),
    "Renew it to keep using {feature}.": ("Renew it to go on using {feature}."),
    "The license renews automatically for as long as it is paid for.": (
        "The license renews by itself, for as long as it is paid for."
    ),
    "The license server is not responding, so the program is using its trial license.": (
        "The license server does not answer, so the program runs on its trial."
    ),
    "The license server is not responding. The program will keep trying.": (
        "The license server is not answering. The program keeps trying."
    ),
    "The license server requires an access key": ("The license server asks for an access key"),
    "The program also keeps checking automatically.": ("The program also keeps asking by itself."),
    "The program now works offline. If you return the license early, others can use it.": (
        "The program works without the network. If you return the license early, others can use it."
    ),
    "The program will keep trying, and will continue as soon as it has a license.": (
        "The program keeps trying, and goes on as soon as it has a license."
    ),
    "The program will not try again automatically.": ("The program does not try again by itself."),
    "The program will request a license again as soon as you use it.": (
        "The program asks for a license again as soon as you use it."
    ),
    "The rest of {feature} will keep working.": ("The rest of {feature} goes on working."),
    (
        "This computer's ID may change, which would make its license stop working. Tell your"
        " supplier before you order."
    ): (
        "The ID of this computer may change, and a license for it would then stop working. Tell"
        " your supplier before you order."
    ),
    "This computer's license covers only older versions of {feature}.": (
        "The license of this computer covers only older versions of {feature}."
    ),
    "This computer's license for {feature} has expired.": (
        "The license of this computer for {feature} has ended."
    ),
    (
        "This computer's license server is set elsewhere, so what you enter here will not be saved."
    ): ("The server of this computer is set elsewhere. What you enter here is not saved."),
    "This license cannot be borrowed for offline use.": (
        "This license cannot be borrowed for work without the network."
    ),
    "To continue after the trial, buy {feature} or enter a license.": (
        "To go on afterwards, buy {feature}, or enter a license."
    ),
    "To continue after the trial, renew your license.": (
        "To go on afterwards, renew your license."
    ),
    "To work offline, borrow the license until a date of your choice.": (
        "To work without the network, borrow it until a day of your choice."
    ),
    "Waiting for the license server to respond.": ("Waiting for the license server to answer."),
    "You have a license, but your settings were not saved": (
        "You have a license, but will be asked again"
    ),
    "Your administrator has configured a different license server: {servers}": (
        "Your administrator has set another license server: {servers}"
    ),
    (
        "Your license covers only older versions of {feature}, so you will need an upgrade when"
        " the trial ends."
    ): (
        "Your license covers only older versions of {feature}, so you need an upgrade to go on"
        " afterwards."
    ),
    "Your license for {feature} expires in {days} days": (
        "Your license for {feature} ends in {days} days"
    ),
    "Your license for {feature} expires within a day": (
        "Your license for {feature} ends within a day"
    ),
    # Other modules
    "Reading the license file timed out. Check your network connection and try again.": (
        "The license file does not respond. Check your network connection, and try again."
    ),
}


def list_message_ids(text: str) -> list[str]:
    """Return ``text``, followed by its wordings in earlier releases, newest first."""
    if text not in RELEASED_IDS:
        return [text]
    return [text, *list_message_ids(RELEASED_IDS[text])]
