// Package clientproto is what a client and the owner of a directory say through their pipe.
//
//	client                       owner
//	KindRequest  numbered  ──►
//	KindSoft     numbered  ──►
//	                       ◄──   KindDone, or KindFailed
//	KindCall     by id     ──►
//	                       ◄──   KindAnswer
//	                       ◄──   KindLeases
//
// A request is an [events.Entry] as the client would like it logged. Version and Before say which kind it is:
//
//	fresh     neither                      nobody has been told that it is done
//	cached    Before: the lease's position the client has answered it itself
//	replayed  those of its outcome         an owner has answered it, and the journal has lost it
//
// The outcome of a request for the right to write has two versions in Before: the image's, and the base, which is that
// of its content. A fresh request after a hand-over has the hand-over's position there.
//
// Requests are carried out in the order of their numbers. Changes of data may follow each other at once, and after
// one has failed the owner ends the pipe, so that no later one passes it. Any other request is a barrier: it is
// sent when all before it are answered, and nothing numbered follows until it is. Calls change nothing that a
// second one would not, so they are simply made again on a new pipe.
//
// A frame begins with its kind. Numbers are unsigned varints, and a list begins with its count.
package clientproto

import (
	"encoding/binary"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clienttable"
)

// Protocol numbers what this package says. An owner refuses a client of another.
const Protocol = 1

// The kinds of frames.
const (
	KindRequest byte = iota + 1
	KindCall
	KindDone
	KindFailed
	KindAnswer
	KindLeases
	KindSoft
)

// ErrMalformed is returned for a frame that cannot be.
var ErrMalformed = errors.New("a malformed frame")

// AppendRequest appends the frame of a request; [events.DecodeEntry] reads what follows its kind.
func AppendRequest(b []byte, e events.Entry) []byte {
	return events.AppendEntry(append(b, KindRequest), e)
}

// Done says that a request is logged, or was refused and kept.
type Done struct {
	clienttable.Outcome
	Position events.Position // of its entry
	Safe     events.Position // of the journal
}

// Append appends the frame.
func (d *Done) Append(b []byte) []byte {
	refused := uint64(0)
	if d.Refused {
		refused = 1
	}
	b = appendNumbers(append(b, KindDone), d.Number, uint64(d.Version), refused, uint64(d.Made), uint64(d.Position), uint64(d.Safe))
	return appendList(b, d.Before)
}

// DecodeDone reads what follows the kind, as do the other decoders.
func DecodeDone(frame []byte) (d Done, err error) {
	r := reader{b: frame}
	d.Number, d.Version, d.Refused, d.Made = r.number(), events.Position(r.number()), r.number() != 0, events.ImageID(r.number())
	d.Position, d.Safe, d.Before = events.Position(r.number()), events.Position(r.number()), list[events.Position](&r)
	return d, r.err
}

// Failed says that a request has changed nothing.
type Failed struct {
	Number uint64
	Err    error
}

// Append appends the frame.
func (f Failed) Append(b []byte) []byte {
	return appendError(appendNumbers(append(b, KindFailed), f.Number), f.Err)
}

// DecodeFailed reads a [Failed].
func DecodeFailed(frame []byte) (Failed, error) {
	r := reader{b: frame}
	f := Failed{r.number(), r.error()}
	if f.Err == nil {
		return f, ErrMalformed
	}
	return f, r.err
}

// Call asks for what is no change.
type Call struct {
	ID   uint64
	Verb Verb
	clienttable.Subject
	Offset, Length uint64
	Body           []byte
}

// Append appends the frame.
func (c *Call) Append(b []byte) []byte {
	return append(appendNumbers(append(b, KindCall), c.ID, uint64(c.Verb), uint64(c.Image), uint64(c.Snapshot), c.Offset, c.Length), c.Body...)
}

// DecodeCall reads a [Call], whose body is the frame's memory.
func DecodeCall(frame []byte) (c Call, err error) {
	r := reader{b: frame}
	c.ID, c.Verb, c.Image, c.Snapshot = r.number(), Verb(r.number()), events.ImageID(r.number()), events.SnapshotID(r.number())
	c.Offset, c.Length = r.number(), r.number()
	c.Body = r.b
	return c, r.err
}

// Answer answers a [Call].
type Answer struct {
	ID       uint64
	Err      error
	Versions []events.Position // of the objects that were read, from the first on
	Body     []byte
}

// Append appends the frame.
func (a *Answer) Append(b []byte) []byte {
	return append(appendList(appendError(appendNumbers(append(b, KindAnswer), a.ID), a.Err), a.Versions), a.Body...)
}

// DecodeAnswer reads an [Answer], whose body is the frame's memory.
func DecodeAnswer(frame []byte) (a Answer, err error) {
	r := reader{b: frame}
	a.ID, a.Err, a.Versions = r.number(), r.error(), list[events.Position](&r)
	a.Body = r.b
	return a, r.err
}

// Leases says to which images the client may answer writes by itself from now on. If that is none, it says
// [Returned] as soon as the owner has all that it has answered.
type Leases struct {
	Recall uint64
	Images []events.ImageID
}

// Append appends the frame.
func (l Leases) Append(b []byte) []byte {
	return appendList(appendNumbers(append(b, KindLeases), l.Recall), l.Images)
}

// DecodeLeases reads [Leases].
func DecodeLeases(frame []byte) (Leases, error) {
	r := reader{b: frame}
	l := Leases{r.number(), list[events.ImageID](&r)}
	return l, r.err
}

// Passing reports whether an error is about the owner's state, not about what was asked: that is asked again.
func Passing(err error) bool {
	switch fault.CodeOf(err) {
	case fault.NotReady, fault.NotPrimary, fault.Fenced, fault.NoQuorum, fault.Timeout:
		return true
	default:
		return false
	}
}

func appendNumbers(b []byte, all ...uint64) []byte {
	for _, n := range all {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func appendList[N ~uint32 | ~uint64](b []byte, all []N) []byte {
	b = appendNumbers(b, uint64(len(all)))
	for _, n := range all {
		b = appendNumbers(b, uint64(n))
	}
	return b
}

// appendError appends code and message, each behind its length; no code alone for nil.
func appendError(b []byte, err error) []byte {
	if err == nil {
		return append(b, 0)
	}
	for _, text := range []string{string(fault.CodeOf(err)), err.Error()} {
		b = append(appendNumbers(b, uint64(len(text))), text...)
	}
	return b
}

// reader takes a frame apart. Its first error sticks.
type reader struct {
	b   []byte
	err error
}

func (r *reader) number() uint64 {
	n, size := binary.Uvarint(r.b)
	if size <= 0 {
		r.b, r.err = nil, ErrMalformed
		return 0
	}
	r.b = r.b[size:]
	return n
}

// count reads how many things follow, of which each takes a byte at least.
func (r *reader) count() int {
	n := r.number()
	if n > uint64(len(r.b)) {
		r.b, r.err = nil, ErrMalformed
		return 0
	}
	return int(n)
}

func (r *reader) text() (text string) {
	n := r.count()
	text, r.b = string(r.b[:n]), r.b[n:]
	return text
}

func (r *reader) error() error {
	if code := r.text(); code != "" {
		return &fault.Error{Code: fault.Code(code), Message: r.text()}
	}
	return nil
}

func list[N ~uint32 | ~uint64](r *reader) (all []N) {
	for range r.count() {
		all = append(all, N(r.number()))
	}
	return all
}
