package events

import (
	"fmt"
	"strconv"
	"time"
)

// The fields about clients follow an entry's other fields, where a reader may skip them:
//
//	…, part's index, part's count, client, number, unanswered, refused[, notice]

// ClientID identifies a client: a gateway, or a program that uses package client. It is random and never zero.
type ClientID uint64

// String returns 16 hexadecimal digits.
func (c ClientID) String() string { return fmt.Sprintf("%016x", uint64(c)) }

// MarshalText writes what String returns.
func (c ClientID) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText reads what String returns.
func (c *ClientID) UnmarshalText(text []byte) error {
	id, err := strconv.ParseUint(string(text), 16, 64)
	*c = ClientID(id)
	return err
}

// Request identifies the client request that produced an entry. It is zero for an entry that no client requested.
type Request struct {
	Client ClientID `json:"client"`
	// Number counts the client's requests to a directory, from 1. They are executed in that order.
	Number uint64 `json:"number"`
	// Answered is less than Number. The client no longer needs the result of any request up to it.
	Answered uint64 `json:"answered"`
	// Refused is set if the request was not executed. The entry then saves its data in a conflict image.
	Refused bool `json:"refused,omitempty"`
}

// HoldMode is what a client may do with an image that it has open (a hold). Each mode includes the rights of the modes
// before it.
type HoldMode uint8

// The hold modes.
const (
	Unheld    HoldMode = iota
	Reading            // the client will not write
	Reserving          // the client may request the right to write
	Writing
	Caching // the client has a lease, and may have answered writes that the owner lacks
)

// String returns the name that is shown to users.
func (m HoldMode) String() string {
	return [...]string{"closed", "read", "open", "write", "lease"}[min(m, Caching)]
}

// NoticeKind is the kind of a [Notice]. A program ignores the kinds that it does not recognise.
type NoticeKind string

// The kinds of notices, with the fields that each sets besides Client.
const (
	ClientJoined   NoticeKind = "joined"   // Line, Last; Text is the client's name. The client's earlier state is void.
	ClientLeft     NoticeKind = "left"     // the client's state is deleted; Line is set unless the client has asked for that
	ClientMissed   NoticeKind = "missed"   // a recovery went on without the client; Gap
	ClientReturned NoticeKind = "returned" // the client has recovered late
	ClientEvicted  NoticeKind = "evicted"  // from Image, or from all images if that is zero; Text is the reason
	ImageHeld      NoticeKind = "held"     // Image, Snapshot, Mode
	ImageOrphaned  NoticeKind = "orphaned" // Image is removed once no client has it open
	RequestRefused NoticeKind = "refused"  // the first refusal for Image and Snapshot, or a refused change of names; Text is the reason

	RecoveryBegan     NoticeKind = "recovering" // this kind and those below have no Client
	RecoveryEnded     NoticeKind = "recovered"
	ClientsConfigured NoticeKind = "configured" // Policy
	ImageCleared      NoticeKind = "cleared"    // an operator has accepted the losses of Image so far
)

// Notice is a change in the state that a directory stores about its clients. Its entry is either a [Flushed], which
// changes nothing else, or the start of the operation that the notice belongs to.
type Notice struct {
	What     NoticeKind   `json:"what"`
	Client   ClientID     `json:"client,omitzero"`
	Image    ImageID      `json:"image,omitempty"`
	Snapshot SnapshotID   `json:"snapshot,omitempty"`
	Mode     HoldMode     `json:"mode,omitempty"`
	Line     uint64       `json:"line,omitempty"` // the client's epoch: it identifies one sequence of request numbers
	Last     uint64       `json:"last,omitempty"` // the request number after which that sequence continues
	Gap      Position     `json:"gap,omitzero"`   // answered requests may be missing after this position
	Text     string       `json:"text,omitempty"`
	Policy   ClientPolicy `json:"policy,omitzero"`
}

// Entry returns the entry that carries a notice and nothing else.
func (n Notice) Entry() Entry { return Entry{Event: Flushed{}, Notice: &n} }

// ClientPolicy is how a directory treats its clients. A zero field means its default.
type ClientPolicy struct {
	// Lenient allows a client to continue although it has read data that was lost.
	Lenient bool `json:"lenient,omitempty"`
	// CommitOnSharing makes one client's change safe before another client uses it.
	CommitOnSharing bool `json:"commit_on_sharing,omitempty"`
	// Window is the recovery timeout: how long a recovery waits for a client.
	Window time.Duration `json:"window,omitempty"` // nanoseconds
	// KeepFor is how long the state of a disconnected client is retained, and KeepMost for how many such clients.
	KeepFor  time.Duration `json:"keep_for,omitempty"` // nanoseconds
	KeepMost uint32        `json:"keep_most,omitempty"`
}

// NoticeTextMax limits the text of a notice, in bytes.
const NoticeTextMax = 1024

const (
	requestFields = 4
	noticeFields  = 14
)

// trailingFields returns how many optional fields follow the fields of the entry's event on the wire. They come in
// three groups: the entry's place in a run, the client's request, and a notice about clients. Fields are identified by
// their place, so a group that is set needs all groups before it, even if those are zero.
func (e *Entry) trailingFields() int {
	switch {
	case e.Notice != nil:
		return partFields + requestFields + 1
	case e.Request != Request{}:
		return partFields + requestFields
	case e.Part.Count != 0:
		return partFields
	}
	return 0
}

// append encodes the request, and appends it to b. In place of q.Answered, the wire has its distance from q.Number.
func (q Request) append(b []byte) []byte {
	unanswered := q.Number - q.Answered
	b = appendUints(b, uint64(q.Client), q.Number, unanswered)
	return appendBool(b, q.Refused)
}

// request reads the fields of an entry that identify the client's request. In place of Answered, the wire has its
// distance from Number.
func (r *reader) request() Request {
	q := Request{Client: ClientID(r.uint()), Number: r.uint()}
	unanswered := r.limited(q.Number, "the count of unanswered requests")
	q.Answered = q.Number - unanswered
	q.Refused = r.bool()
	return q
}

// append encodes the notice as a msgpack array, and appends it to b. It truncates a text that is too long.
func (n *Notice) append(b []byte) []byte {
	b = appendArray(b, noticeFields)
	b = appendString(b, string(n.What))
	b = appendUints(b, uint64(n.Client), uint64(n.Image), uint64(n.Snapshot), uint64(n.Mode), n.Line, n.Last, uint64(n.Gap))
	b = appendString(b, n.Text[:min(len(n.Text), NoticeTextMax)])
	p := n.Policy
	b = appendBool(b, p.Lenient)
	b = appendBool(b, p.CommitOnSharing)
	return appendUints(b, uint64(p.Window), uint64(p.KeepFor), uint64(p.KeepMost))
}

// notice reads the [Notice] of an entry: a change in what the directory stores about its clients. Malformed input sets
// r.err.
func (r *reader) notice() *Notice {
	fields := r.array()
	if fields < noticeFields {
		r.fail("a notice has too few fields")
	}
	duration := func() time.Duration { return time.Duration(r.limited(1<<63-1, "a duration")) }
	n := &Notice{ // in the order of the wire
		What:     NoticeKind(r.string()),
		Client:   ClientID(r.uint()),
		Image:    r.image(),
		Snapshot: r.snapshot(),
		Mode:     HoldMode(r.limited(255, "a mode")),
		Line:     r.uint(),
		Last:     r.uint(),
		Gap:      r.position(),
		Text:     r.string(),
		Policy: ClientPolicy{
			Lenient:         r.bool(),
			CommitOnSharing: r.bool(),
			Window:          duration(),
			KeepFor:         duration(),
			KeepMost:        r.uint32("a count of clients"),
		},
	}
	if len(n.Text) > NoticeTextMax {
		r.fail("a notice is too long")
	}
	for range fields - noticeFields { // those of a later release
		r.skip()
	}
	return n
}

// About returns the event e as it would be for other images: it replaces each image ID in e by other(ID). It handles
// writes, discards and zeroing, the creation, resizing, removal and naming of images, and the creation of snapshots. It
// returns any other event unchanged.
func About(e Event, other func(ImageID) ImageID) Event {
	switch e := e.(type) {
	case Written:
		return Written{other(e.Image), e.Offset, e.Data}
	case Discarded:
		return Discarded{other(e.Image), e.Offset, e.Length}
	case Zeroed:
		return Zeroed{other(e.Image), e.Offset, e.Length}
	case ImageCreated:
		return ImageCreated{other(e.Image), e.Name, e.Size, e.ObjectSize}
	case ImageResized:
		return ImageResized{other(e.Image), e.Size}
	case ImageRemoved:
		return ImageRemoved{other(e.Image)}
	case ImageRenamed:
		return ImageRenamed{other(e.Image), e.From, e.To}
	case ImageLinked:
		return ImageLinked{other(e.Image), e.Name}
	case ImageUnlinked:
		return ImageUnlinked{other(e.Image), e.Name}
	case SnapshotsCreated:
		images := make([]ImageID, len(e.Images))
		for i, id := range e.Images {
			images[i] = other(id)
		}
		return SnapshotsCreated{e.Name, e.Group, e.First, images}
	}
	return e
}

// Lifecycle events about a directory's clients. With is the client, if the event concerns one.
const (
	Recovering Lifecycle = "recovery_began" // requests wait for clients that may have writes that the journal lacks
	Recovered  Lifecycle = "recovery_ended"
	Evicted    Lifecycle = "client_evicted" // Detail is the reason
	WritesKept Lifecycle = "writes_refused" // Detail names the conflict image
)
