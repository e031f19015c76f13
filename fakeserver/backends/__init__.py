"""Backends that run nodes as subprocesses or on in-process event loops.

What a node does once it is running belongs in `runtime`.

triad_config       turns arguments or a license file into node settings
capacity           checks that the seats fit in memory
credentials        creates secrets, signing keys and certificates
launcher           starts, resets and cleans up the three nodes
subprocess_node    controls a node in a child process
interpreter        finds the Python for child processes
fork_server        starts child processes quickly; the server side is fork_server_main
parent_death       kills orphaned nodes
in_process_node    controls a node in this process
loop_scheduler     runs the event loops of in-process nodes
network            matches this machine to a SERVER line, for --listen
state_dirs         finds the state of an individually started node
"""
