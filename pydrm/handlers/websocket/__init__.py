"""
The kind "websocket": a connection to a WebSocket server.

    kind             `Websocket`, the kind that the agent runs
    endpoint         the fields of a definition, checked and filled in
    options          those fields that have no templates
    newer_fields     those of them that were values for templates in the first version
    connect_hook     runs the app's function around a connection
    given            puts the url and headers of that function into the endpoint, and keeps them out of all texts
    position_path    finds the position of a stream in a message
    pings            sends pings, and waits for the pongs
    session          receives, delivers and sends over one open connection
    text_pings       keeps a connection alive with texts
    connection       the interface of a connection
    by_websockets    connections made with the package websockets
    by_picows        connections made with the package picows
    transport        chooses between the two
    offer            the subprotocols and headers of a handshake
    handshake        writes its request, and reads the answer
    reading_ahead    queues the messages that have arrived
    refusal          converts an error of a connection into one for the agent
"""
