package clientproto

import "tidemark/events"

// Soft is a change of data that a soft master has acknowledged. It needs no hold. The owner executes it, with a new
// version, only if its objects have exactly the versions that it names. Otherwise the owner refuses and preserves it.
// It is done when it survives power loss, and is sent only after [Recovered] is answered.
type Soft struct {
	// These describe the image as the soft master had it.
	Name             string
	Size, ObjectSize uint64 // bytes
	ImageVersion     events.Position
	Request          []byte // an encoded [events.Entry]
}

// Back returns a placeholder, among the versions of a [Soft], for the version of the request that many requests
// earlier. That request came on the same connection, and is above Answered. The placeholder uses tag 0, which no
// history has.
func Back(requests uint64) events.Position { return events.At(0, uint32(requests)) }

// Append appends the frame.
func (s Soft) Append(b []byte) []byte {
	b = appendNumbers(append(b, KindSoft), s.Size, s.ObjectSize, uint64(s.ImageVersion), uint64(len(s.Name)))
	return append(append(b, s.Name...), s.Request...)
}

// DecodeSoft decodes a [Soft], whose request aliases the frame.
func DecodeSoft(frame []byte) (s Soft, err error) {
	r := reader{b: frame}
	s.Size, s.ObjectSize, s.ImageVersion, s.Name = r.number(), r.number(), events.Position(r.number()), r.text()
	s.Request = r.b
	return s, r.err
}
