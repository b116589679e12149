package api

// Connections is no request of ours: each NATS server answers it itself, in its own format, with the connections of the
// caller's account.
const Connections = "$SYS.REQ.ACCOUNT.PING.CONNZ"
