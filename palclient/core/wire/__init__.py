"""The client's side of the protocol: encode requests, and decode and verify responses.

protocol.py        checkouts, renewals, check-ins and errors
borrowing.py       borrowing and returning seats
status_request.py  the status of one server
signatures.py      verify signed responses
gateways.py        recognize the responses of proxies and gateways
json_fields.py     validate the fields of a response
"""
