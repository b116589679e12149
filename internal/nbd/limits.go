package nbd

import (
	"cmp"
	"time"

	"tidemark/internal/nbd/wire"
)

// Limits bounds the resources that clients can use. A zero field means its default.
type Limits struct {
	// Connections limits the concurrent sessions over all listeners. Any further client is refused at the end of its
	// handshake. Default 8192: far more than a host has disks.
	Connections int
	// Handshakes limits the concurrent handshakes. A further connection evicts the oldest of them. Default 32.
	Handshakes int
	// HandshakeTime is how long a handshake may take. Default 10 s.
	HandshakeTime time.Duration
	// OptionBytes is the most data that an option may carry. Default 64 KiB.
	OptionBytes int
	// RequestsPerConn is how many requests of a connection may be unanswered before
	// the server stops reading from it. Default 128.
	RequestsPerConn int
	// BytesPerConn is the same for the bytes that those requests write or read. It is at least PayloadMax. Default 64 MiB.
	BytesPerConn int
	// BytesTotal is the memory budget for the requests of all connections. A request that does not fit waits. The first
	// 256 KiB of each connection do not count, so that other connections cannot block its small requests. So the data in
	// flight takes at most BytesTotal plus 256 KiB times Connections. It is at least twice BytesPerConn. Default 512 MiB.
	BytesTotal int
	// ReadsPerConn limits the READ and BLOCK_STATUS requests of a connection that the device serves concurrently. Default
	// 32.
	ReadsPerConn int
	// PayloadMax is the largest READ and WRITE, in bytes: 1 MiB to 1 GiB. Default 32 MiB.
	PayloadMax int
	// StallTimeout is how long a partly received request, or a reply, may make no progress. It restarts with each MiB of
	// data. Default 60 s.
	StallTimeout time.Duration
	// DrainTime is how long the requests in flight may take when a session ends, and
	// again how long the device may take to close. Default 30 s.
	DrainTime time.Duration
}

// ConnectionsDefault is the default of [Limits.Connections].
const ConnectionsDefault = 8192

const (
	payloadMin     = 1 << 20
	payloadCeiling = 1 << 30
)

// withDefaults returns l with defaults for zero fields and impossible values corrected.
func (l Limits) withDefaults() Limits {
	l.Connections = cmp.Or(max(l.Connections, 0), ConnectionsDefault)
	l.Handshakes = cmp.Or(max(l.Handshakes, 0), 32)
	l.HandshakeTime = cmp.Or(max(l.HandshakeTime, 0), 10*time.Second)
	l.OptionBytes = cmp.Or(max(l.OptionBytes, 0), 64<<10)
	l.RequestsPerConn = cmp.Or(max(l.RequestsPerConn, 0), 128)
	l.BytesPerConn = cmp.Or(max(l.BytesPerConn, 0), 64<<20)
	l.ReadsPerConn = cmp.Or(max(l.ReadsPerConn, 0), 32)
	l.PayloadMax = cmp.Or(max(l.PayloadMax, 0), wire.PayloadDefault)
	l.PayloadMax = min(max(l.PayloadMax, payloadMin), payloadCeiling)
	l.BytesPerConn = max(l.BytesPerConn, l.PayloadMax)
	l.BytesTotal = cmp.Or(max(l.BytesTotal, 0), 512<<20)
	l.BytesTotal = max(l.BytesTotal, 2*l.BytesPerConn)
	l.StallTimeout = cmp.Or(max(l.StallTimeout, 0), time.Minute)
	l.DrainTime = cmp.Or(max(l.DrainTime, 0), 30*time.Second)
	return l
}
