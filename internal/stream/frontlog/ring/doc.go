// Package ring is the file of a front log (package frontlog), the folder of those files, and their recovery.
//
// # On disk
//
//	DATA/nats/front/STREAM          a ring of 16 MiB, or the receipt that it leaves: its header, closed
//	DATA/nats/front-used/STREAM     a note with that ring's number
//	DATA/nats/refused/STREAM-NUMBER a ring whose frames were not applied
//
//	page 0    magic, format (1 byte), closed (1), ring number (8), the stream's creation (8),
//	          length (2) and name of the stream, CRC-32C
//	frames    ring number (8), sequence (8), safe (8), flushed (8), length of the subject (2),
//	          piece (1), length of the message (3), subject, message, CRC-32C
//
// Numbers are big endian. A frame begins on a page of 4 KiB, and one that would pass the end of the file begins on page
// 1 instead. It is overwritten only once the journal is synced past it.
//
// # Recovery
//
//	killed in a frame                its checksum fails; it was not answered
//	killed between frame and append  appended
//	killed between two pieces        the pieces so far are joined, and appended
//	power lost, ring ahead           the frames that continue the journal are appended
//	power lost, journal ahead        nothing to do
//	both torn                        the journal ends at its hole, frames continue it; the rest was not flushed
//	anything else                    refused and kept; see [Refusal]
//
// A store records its ring's number while the ring is in use, and then opens only with the receipt. The note does
// the same for other nodes. So a missing or replaced ring is detected. A ring that is restored to an earlier state of itself
// is not.
package ring
