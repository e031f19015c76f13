"""The state directory and its password, clock, log and admin channel files.

Modules:

    directory         finding, creating and locking the directory
    windows_owner     securing its ownership on Windows
    json_file         reading and atomically writing JSON files
    admin_channel     sending commands to the running server
    clock_file        the clock state of the last run
    password          the console's password hash
    debug_log         the server log
    file_writer       writing the log and the history without waiting for a stalled disk
    freeze            waiting for a frozen file system without blocking other threads
    stderr_writer     non-blocking output to stderr
    error_suppressor  keeping logging errors from stopping the server
"""
