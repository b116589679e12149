package clientproto

import "tidemark/events"

// Soft is a change of data that a soft master has answered. It needs no hold. It is carried out, with a new
// version, only where its objects have exactly the versions that it names, and else refused and kept. It is done
// when it survives power loss, and it is sent only after [Recovered] is answered.
type Soft struct {
	// The image is described as the soft master knew it.
	Name             string
	Size, ObjectSize uint64 // bytes
	ImageVersion     events.Position
	Request          []byte // an encoded [events.Entry]
}

// Back stands, among the versions of a [Soft], for that of the request so many before it. That one has come by the
// same pipe, and is above Answered. No history has tag 0.
func Back(requests uint64) events.Position { return events.At(0, uint32(requests)) }

// Append appends the frame.
func (s Soft) Append(b []byte) []byte {
	b = appendNumbers(append(b, KindSoft), s.Size, s.ObjectSize, uint64(s.ImageVersion), uint64(len(s.Name)))
	return append(append(b, s.Name...), s.Request...)
}

// DecodeSoft reads a [Soft], whose request is the frame's memory.
func DecodeSoft(frame []byte) (s Soft, err error) {
	r := reader{b: frame}
	s.Size, s.ObjectSize, s.ImageVersion, s.Name = r.number(), r.number(), events.Position(r.number()), r.text()
	s.Request = r.b
	return s, r.err
}
