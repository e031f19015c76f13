"""Borrow F, then crash while extending it, before the response is saved. Argument: SERVERNAME."""

import os
import sys

import palclient


def crash(*_, **__):
    os._exit(0)


try:
    from palclient.client.sources.borrowed import files
    from palclient.core.seat_files import BorrowedSeatRecord

    BorrowedSeatRecord.with_extension = crash
except ModuleNotFoundError:  # releases up to b1775fb5
    from palclient.client.loans import files
    from palclient.core.borrowing import SeatFile

    SeatFile.extended = crash

files.read_machine_id = lambda: "machine"
files.read_user_id = lambda: "user"
client = palclient.Client(sys.argv[1], holder=palclient.Holder(user="usér", host="pc1"))
lease = client.checkout("F")
lease.borrow(for_s=86_400)
lease.borrow(for_s=3 * 86_400)
sys.exit("The extension was stored.")
