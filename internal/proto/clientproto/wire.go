// Package clientproto defines the messages on the connection between a client and the owner of a directory.
//
//	client                       owner
//	KindRequest  numbered  ──►
//	KindSoft     numbered  ──►
//	                       ◄──   KindDone, or KindFailed
//	KindCall     by id     ──►
//	                       ◄──   KindAnswer
//	                       ◄──   KindLeases
//	                       ◄──   KindFreeze
//
// A request is an [events.Entry] as the client wants it journalled. Its Version and Before determine its kind:
//
//	fresh     neither is set                it has not been acknowledged
//	cached    Before: the lease's position  the client has acknowledged it itself
//	replayed  those of its outcome          an owner has acknowledged it, and the journal has lost it
//
// The outcome of a request for the right to write has two versions in Before: the image's, and the base, which is the
// version of its content. A fresh request after a hand-over has the hand-over's position there.
//
// Requests are executed in the order of their numbers. Changes of data may be pipelined. After one fails, the owner
// ends the connection, so that no later one overtakes it. Any other request is a barrier: it is sent when all earlier
// requests are answered, and no request follows until it is answered. Calls are idempotent, so they are simply repeated
// on a new connection.
//
// A frame begins with its kind. Numbers are unsigned varints, and a list begins with its count.
package clientproto

import (
	"encoding/binary"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/record"
	"tidemark/internal/proto/clienttable"
)

// Protocol is the version of this protocol. An owner rejects a client with another version, so additions
// wait for an [events.Level] instead.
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
	KindFreeze
)

// ErrMalformed is returned for an invalid frame.
var ErrMalformed = errors.New("a malformed frame")

// AppendRequest appends the frame of a request; [events.DecodeEntry] reads what follows its kind.
func AppendRequest(b []byte, e events.Entry) []byte {
	return events.AppendEntry(append(b, KindRequest), e)
}

// Done reports that a request is in the journal: executed, or refused and preserved in a conflict image.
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

// DecodeDone decodes a [Done]. Like the other decoders, it takes the bytes after the kind.
func DecodeDone(frame []byte) (d Done, err error) {
	r := newReader(frame)
	d.Number = r.Uint()
	d.Version = events.Position(r.Uint())
	d.Refused = r.Uint() != 0
	d.Made = events.ImageID(r.Uint())
	d.Position = events.Position(r.Uint())
	d.Safe = events.Position(r.Uint())
	d.Before = list[events.Position](&r)
	return d, r.check()
}

// Failed reports that a request has failed and changed nothing.
type Failed struct {
	Number uint64
	Err    error
}

// Append appends the frame.
func (f Failed) Append(b []byte) []byte {
	return appendError(appendNumbers(append(b, KindFailed), f.Number), f.Err)
}

// DecodeFailed decodes a [Failed].
func DecodeFailed(frame []byte) (Failed, error) {
	r := newReader(frame)
	f := Failed{Number: r.Uint(), Err: r.error()}
	if f.Err == nil {
		return f, ErrMalformed
	}
	return f, r.check()
}

// Call is an unnumbered, idempotent message, such as a read or a flush.
type Call struct {
	ID   uint64
	Verb Verb
	clienttable.Subject
	Offset, Length uint64
	Body           []byte
}

// Append appends the frame.
func (c *Call) Append(b []byte) []byte {
	b = append(b, KindCall)
	b = appendNumbers(b, c.ID, uint64(c.Verb), uint64(c.Image), uint64(c.Snapshot), c.Offset, c.Length)
	return append(b, c.Body...)
}

// DecodeCall decodes a [Call], whose body aliases the frame.
func DecodeCall(frame []byte) (c Call, err error) {
	r := newReader(frame)
	c.ID = r.Uint()
	c.Verb = Verb(r.Uint())
	c.Image = events.ImageID(r.Uint())
	c.Snapshot = events.SnapshotID(r.Uint())
	c.Offset = r.Uint()
	c.Length = r.Uint()
	c.Body = r.Rest()
	return c, r.check()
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
	b = append(b, KindAnswer)
	b = appendNumbers(b, a.ID)
	b = appendError(b, a.Err)
	b = appendList(b, a.Versions)
	return append(b, a.Body...)
}

// DecodeAnswer decodes an [Answer], whose body aliases the frame.
func DecodeAnswer(frame []byte) (a Answer, err error) {
	r := newReader(frame)
	a.ID = r.Uint()
	a.Err = r.error()
	a.Versions = list[events.Position](&r)
	a.Body = r.Rest()
	return a, r.check()
}

// Leases lists the images for which the client may acknowledge writes itself from now on. An empty list is a recall:
// the client calls [Returned] as soon as the owner has all writes that the client has acknowledged.
type Leases struct {
	Recall uint64
	Images []events.ImageID
}

// Append appends the frame.
func (l Leases) Append(b []byte) []byte {
	return appendList(appendNumbers(append(b, KindLeases), l.Recall), l.Images)
}

// DecodeLeases decodes [Leases].
func DecodeLeases(frame []byte) (Leases, error) {
	r := newReader(frame)
	l := Leases{Recall: r.Uint(), Images: list[events.ImageID](&r)}
	return l, r.check()
}

// Abandoned is the text of the notice with which a gateway closes an image whose writer has vanished without closing it.
const Abandoned = "abandoned"

// Freeze orders a gateway to have its host freeze images. Each Freeze ends the one before, so one without images orders
// the thaw. The end of the connection does too. The gateway calls [Frozen] and [Thawed] with the ID.
type Freeze struct {
	ID     uint64
	Images []events.ImageID
}

// Append appends the frame.
func (f Freeze) Append(b []byte) []byte {
	return appendList(appendNumbers(append(b, KindFreeze), f.ID), f.Images)
}

// DecodeFreeze decodes a [Freeze].
func DecodeFreeze(frame []byte) (Freeze, error) {
	r := newReader(frame)
	f := Freeze{ID: r.Uint(), Images: list[events.ImageID](&r)}
	return f, r.check()
}

// IsTransient reports whether an error is caused by the owner's state, not by the request. Such a request is retried.
func IsTransient(err error) bool {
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

// appendError appends code and message, each prefixed with its length. For nil it appends only an empty code.
func appendError(b []byte, err error) []byte {
	if err == nil {
		return append(b, 0)
	}
	b = record.AppendText(b, string(fault.CodeOf(err)))
	return record.AppendText(b, err.Error())
}

// reader decodes a frame.
type reader struct{ record.Decoder }

func newReader(frame []byte) reader { return reader{record.NewDecoder(frame)} }

// check returns [ErrMalformed] if a read has failed.
func (r *reader) check() error {
	if r.Failed() {
		return ErrMalformed
	}
	return nil
}

// error reads what [appendError] has appended.
func (r *reader) error() error {
	if code := r.Text(); code != "" {
		return &fault.Error{Code: fault.Code(code), Message: prose.Read(r.Text())}
	}
	return nil
}

func list[N ~uint32 | ~uint64](r *reader) (all []N) {
	for range r.Count() {
		all = append(all, N(r.Uint()))
	}
	return all
}
