"""
Reports on the handles of this node, repeated until the cluster has answered.

    reporter        releases handles, reports their condition, and gives resources up
    report_queue    gathers reports on many handles into one command at a time
    proofs          decides when the cluster may forget which nodes gave a resource up
    self_check      finds out whether this node is the reason why it gave resources up
    slow_calls      shows callbacks that have been at work for long
    retrier         proposes one command again until it is answered
    backoff         how long to wait before the next try
    refusal         turns a refusal of the cluster into the error that the caller gets
    texts           cuts texts of errors and third parties to a length that suits the log
"""
