"""This machine's SERVER line, listening addresses and license lock.

Modules:

    machine          finding the local SERVER line, and opening its sockets
    container        advice for a container that does not have the licensed MAC address
    address_monitor  addresses that are assigned after startup
    resolver         the addresses of other servers, also during a DNS outage
    license_lock     preventing a second server from using the same license
"""
