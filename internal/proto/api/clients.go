package api

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/transport"
)

// Requests about the clients of a directory, which its owner answers at a primary.
const (
	ClientAttach     = "client.attach"     // AttachRequest -> AttachReply
	ClientList       = "client.list"       // Nothing -> []KnownClient
	ClientEvict      = "client.evict"      // ClientRequest -> []KnownClient: those that it was done to
	ClientClear      = "client.clear"      // the same
	ClientSet        = "client.set"        // ClientSetRequest -> ClientSettings
	ClientHandOver   = "client.handover"   // ImageRequest -> HandOver
	ClientClearImage = "client.clearimage" // ImageRequest -> Nothing
	// ClientPipe and one more token is where the owner's end of a pipe listens.
	ClientPipe = "client.pipe."
)

// AttachRequest asks for a pipe to the owner. It ends the client's pipe before.
type AttachRequest struct {
	Protocol    int             `json:"protocol"`
	Client      events.ClientID `json:"client"`
	Name        string          `json:"name"`
	Incarnation string          `json:"incarnation"`
	Inbox       string          `json:"inbox"`
	Standing    ClientStanding  `json:"standing"`
	// Committed is the number up to which its requests were safe. Those up to Floor it cannot replay.
	Committed uint64 `json:"committed"`
	Floor     uint64 `json:"floor"`
	// Probe asks only for the reply's Standing, Common and Promotions, and changes nothing. A probe names no client, so
	// version 0.2.0 refuses it as a wrong request.
	Probe bool `json:"probe,omitempty"`
}

// ClientStanding is what a client remembers of a directory.
type ClientStanding struct {
	Line    uint64          `json:"line"`
	History string          `json:"history,omitempty"`
	Joined  events.Position `json:"joined,omitzero"`
	// Promotion is the rank of the tag by which the site of its last owner became primary. Reign is the same, or the
	// later tag by which that site went on after a loss. Seen is the newest position that it knows of.
	Promotion events.Tag      `json:"promotion,omitempty"`
	Reign     events.Tag      `json:"reign,omitempty"`
	Seen      events.Position `json:"seen,omitzero"`
	// Images are those that it has written to. Refused writes are kept even of one that is gone.
	Images []clientproto.Description `json:"images,omitempty"`
}

// AttachReply says what the journal has of a client. All of that is safe.
type AttachReply struct {
	Offer    transport.Offer       `json:"offer"`
	Standing ClientStanding        `json:"standing"` // without images
	Last     uint64                `json:"last"`
	Outcomes []clienttable.Outcome `json:"outcomes"`
	// Common is up to where the history that the client has seen is this one.
	Common events.Position `json:"common"`
	// Promotions are the values that Standing.Promotion has had in this history, oldest first. Only a probe gets them.
	Promotions []events.Tag `json:"promotions,omitempty"`
}

// ClientRequest names a client by its id or its name; empty: all that are away.
type ClientRequest struct {
	Client string `json:"client"`
}

// HandOver says who has given up the right to write to an image.
type HandOver struct {
	Image string `json:"image"`
	From  string `json:"from"` // empty if nobody had it
}

// The states of a [KnownClient].
const (
	ClientConnected  = "connected"
	ClientRecovering = "recovering" // it replays, or a recovery waits for it
	ClientDelayed    = "delayed"    // it is away, and may recover later
	ClientEvicted    = "evicted"    // what it sends of before is refused and kept
	ClientStale      = "stale"      // it has been away for too long, and goes when another client comes
)

// KnownClient is a gateway or a program that a directory knows.
type KnownClient struct {
	ID    events.ClientID `json:"id"`
	Name  string          `json:"name"`
	State string          `json:"state"`
	// LastCommitted is the position of its newest request that is safe, and LastRequest that one's number.
	LastCommitted events.Position `json:"last_committed"`
	LastRequest   uint64          `json:"last_request"`
	Gap           *Gap            `json:"gap"`
	Open          []OpenImage     `json:"open"`
	SecondsAway   float64         `json:"seconds_away,omitempty"`
	Refused       uint64          `json:"refused"` // requests
	Reason        string          `json:"reason,omitempty"`
}

// Gap is what the journal may lack of a client: its requests from a number on, which stood behind a position.
type Gap struct {
	After       events.Position `json:"after"`
	FromRequest uint64          `json:"from_request"`
}

// OpenImage is what a client has open. Mode is read, open, write or lease.
type OpenImage struct {
	Image string `json:"image"`
	Mode  string `json:"mode"`
}

// Recovery is a directory's wait for its clients.
type Recovery struct {
	After      events.Position `json:"after"` // where the journal ended
	WaitingFor []KnownClient   `json:"waiting_for"`
	// SecondsLeft is how long those that are away are still waited for, and SecondsAtMost when it ends at the latest.
	SecondsLeft   float64 `json:"seconds_left"`
	SecondsAtMost float64 `json:"seconds_at_most"`
}

// Attendance is what the status of a primary says of its clients.
type Attendance struct {
	Recovery *Recovery `json:"recovery,omitempty"`
	// AbsentClients are those that are delayed, stale or evicted.
	AbsentClients []KnownClient `json:"absent_clients,omitempty"`
}

// ClientSetRequest changes those settings that it has.
type ClientSetRequest struct {
	Lenient         *bool          `json:"lenient,omitempty"`
	CommitOnSharing *bool          `json:"commit_on_sharing,omitempty"`
	Window          *time.Duration `json:"window,omitempty"`   // nanoseconds
	KeepFor         *time.Duration `json:"keep_for,omitempty"` // nanoseconds
	KeepMost        *uint32        `json:"keep_most,omitempty"`
}

// ClientSettings is how a directory treats its clients.
type ClientSettings struct {
	Reads           string  `json:"reads"` // strict or lenient
	CommitOnSharing bool    `json:"commit_on_sharing"`
	WindowSeconds   float64 `json:"window_seconds"`
	KeepForSeconds  float64 `json:"keep_for_seconds"`
	KeepMost        uint32  `json:"keep_most"`
}
