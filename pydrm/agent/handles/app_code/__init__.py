"""How is the application's code called, and what becomes of its exceptions, sockets and tasks?"""
