// Package notify tells people about the causes that `status` shows, and calls the heartbeat. It uses no JetStream, so it
// also works without a quorum.
//
//	monitor ─► Assessment ─► view ─► record.advance ─► compose ─► receiver
//	                                   ▲      │
//	     other notifiers, DATA/notify ─┴──────┘
//
// There is no queue. Each receiver has a record of what it has been told, and a message is the difference between that
// record and the present. So a receiver that was away gets one summary.
//
// # The states of a cause
//
//	no entry ─► open    it has held for its alert's delay, and 30 s more, or a message goes out anyway
//	open     ─► open    it has become critical, has a new [aspect], or is critical and has spread
//	open     ─► open    it is back after a message that called it absent, and was less severe for that
//	open     ─► ended   the site has checked it and not found it for a while, which grows each time that it returns
//	ended    ─► open    as from no entry
//	ended    ─► no entry, after 12 hours
//
// Each step but the last marks the entry as unsent, until a message is accepted.
//
// # Several notifiers
//
// Notifiers fetch each other's records, and keep the one that has come furthest. The record also chooses its only
// writer: of the notifiers that have the receiver, in the order of their start, it is the one at the number of failed
// attempts. So a notifier that restarts does not take over, and one that cannot reach the receiver hands over.
//
// # Refused logins
//
// A sender repeats a failed attempt in the same way whatever its error. But while a login is refused, most attempts end
// before they connect: see [login].
//
// # When a step fails
//
// In doubt, a message is sent twice:
//
//   - The process dies after the receiver has accepted a message, and before the record is saved or fetched.
//   - The disk is full: the record stays in memory, and is lost in a restart.
//   - Nodes cannot reach each other: each side tells what it sees, and one side's record is dropped afterwards.
package notify
