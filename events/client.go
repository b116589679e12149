package events

import (
	"fmt"
	"strconv"
	"time"
)

// What is said of clients stands behind the fields that an entry has always had, where older versions skip it:
//
//	…, part's index, part's count, client, number, unanswered, refused[, notice]

// ClientID tells a gateway, or a program with the client library, from all others. It is random and never zero.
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

// Request names the request that an entry was made of; zero for an entry of no client.
type Request struct {
	Client ClientID `json:"client"`
	// Number counts the client's requests to a directory, from 1. They are carried out in that order.
	Number uint64 `json:"number"`
	// Answered is below Number: up to there the client asks for no outcome any more.
	Answered uint64 `json:"answered"`
	// Refused says that the request was not carried out. The entry keeps its data in a conflict image.
	Refused bool `json:"refused,omitempty"`
}

// HoldMode says what a client may do with an image that it has open. Each allows what those before it do.
type HoldMode uint8

// The modes.
const (
	Unheld    HoldMode = iota
	Reading            // it will not write
	Reserving          // it may ask for the right to write
	Writing
	Caching // it has a lease, and may have answered writes that the owner lacks
)

// String returns the word that people are shown.
func (m HoldMode) String() string {
	return [...]string{"closed", "read", "open", "write", "lease"}[min(m, Caching)]
}

// NoticeKind says what a [Notice] is about. A kind that a program does not know changes nothing there.
type NoticeKind string

// The kinds, with the fields that each has besides Client.
const (
	ClientJoined   NoticeKind = "joined"   // Line, Last; Text is its name. What was known of it before is void.
	ClientLeft     NoticeKind = "left"     // it is forgotten
	ClientMissed   NoticeKind = "missed"   // a recovery went on without it; Gap
	ClientReturned NoticeKind = "returned" // it has recovered late
	ClientEvicted  NoticeKind = "evicted"  // from Image, or from all if that is zero; Text says why
	ImageHeld      NoticeKind = "held"     // Image, Snapshot, Mode
	ImageOrphaned  NoticeKind = "orphaned" // Image goes once nobody holds it
	RequestRefused NoticeKind = "refused"  // the first one about Image and Snapshot, or one about names; Text says why

	RecoveryBegan     NoticeKind = "recovering" // it and those below are of no client
	RecoveryEnded     NoticeKind = "recovered"
	ClientsConfigured NoticeKind = "configured" // Policy
	ImageCleared      NoticeKind = "cleared"    // an operator has accepted the losses of Image so far
)

// Notice is a change in what a directory knows of its clients. Its entry is a [Flushed], which changes nothing
// for an older version, or the start of an operation that it belongs to.
type Notice struct {
	What     NoticeKind   `json:"what"`
	Client   ClientID     `json:"client,omitzero"`
	Image    ImageID      `json:"image,omitempty"`
	Snapshot SnapshotID   `json:"snapshot,omitempty"`
	Mode     HoldMode     `json:"mode,omitempty"`
	Line     uint64       `json:"line,omitempty"` // tells one run of the client's numbers from another
	Last     uint64       `json:"last,omitempty"` // the number after which they go on
	Gap      Position     `json:"gap,omitzero"`   // behind which answered requests may be missing
	Text     string       `json:"text,omitempty"`
	Policy   ClientPolicy `json:"policy,omitzero"`
}

// Entry returns the entry that carries a notice and nothing else.
func (n Notice) Entry() Entry { return Entry{Event: Flushed{}, Notice: &n} }

// ClientPolicy is how a directory treats its clients. A zero field stands for its default.
type ClientPolicy struct {
	// Lenient lets a client go on that has read what is lost.
	Lenient bool `json:"lenient,omitempty"`
	// CommitOnSharing makes one client's change safe before another one uses it.
	CommitOnSharing bool `json:"commit_on_sharing,omitempty"`
	// Window is how long a recovery waits for a client.
	Window time.Duration `json:"window,omitempty"` // nanoseconds
	// KeepFor and KeepMost bound for how long, and how many, clients are known that are away.
	KeepFor  time.Duration `json:"keep_for,omitempty"` // nanoseconds
	KeepMost uint32        `json:"keep_most,omitempty"`
}

// NoticeTextMax bounds the text of a notice, in bytes.
const NoticeTextMax = 1024

const (
	requestFields = 4
	noticeFields  = 14
)

// trailingFields counts what an entry has behind the fields of its kind.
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

func (q Request) append(b []byte) []byte {
	return appendBool(appendUints(b, uint64(q.Client), q.Number, q.Number-q.Answered), q.Refused)
}

func (r *reader) request() Request {
	q := Request{Client: ClientID(r.uint()), Number: r.uint()}
	q.Answered, q.Refused = q.Number-r.limited(q.Number, "what a client has not been answered"), r.bool()
	return q
}

func (n *Notice) append(b []byte) []byte {
	b = appendString(appendArray(b, noticeFields), string(n.What))
	b = appendUints(b, uint64(n.Client), uint64(n.Image), uint64(n.Snapshot), uint64(n.Mode), n.Line, n.Last, uint64(n.Gap))
	b = appendString(b, n.Text[:min(len(n.Text), NoticeTextMax)])
	p := n.Policy
	b = appendBool(appendBool(b, p.Lenient), p.CommitOnSharing)
	return appendUints(b, uint64(p.Window), uint64(p.KeepFor), uint64(p.KeepMost))
}

func (r *reader) notice() *Notice {
	fields := r.array()
	if fields < noticeFields {
		r.fail("a notice has too few fields")
	}
	duration := func() time.Duration { return time.Duration(r.limited(1<<63-1, "a duration")) }
	n := &Notice{
		NoticeKind(r.string()), ClientID(r.uint()), r.image(), r.snapshot(), HoldMode(r.limited(255, "a mode")),
		r.uint(), r.uint(), r.position(), r.string(),
		ClientPolicy{r.bool(), r.bool(), duration(), duration(), r.uint32("a count of clients")},
	}
	if len(n.Text) > NoticeTextMax {
		r.fail("a notice is too long")
	}
	for range fields - noticeFields {
		r.skip()
	}
	return n
}

// About returns a change of data, or an operation's intent, as one of another image.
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

// Turns of a directory's clients. With is the client, if the turn has one.
const (
	Recovering Lifecycle = "recovery_began" // others wait for clients that may have what the journal lacks
	Recovered  Lifecycle = "recovery_ended"
	Evicted    Lifecycle = "client_evicted" // Detail says why
	WritesKept Lifecycle = "writes_refused" // Detail names the conflict image
)
