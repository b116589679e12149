package api

// GuestsCompare asks each process that runs the policy service to compare whom the site lets in with
// whom it did. Nothing -> Guests
const GuestsCompare = "tidemark.api.site.guests"

// GuestsAccept confirms whom the site lets in now, which ends the warning. It has a subject of its own, so
// that a key which may only look cannot send it. Nothing -> Guests
const GuestsAccept = "tidemark.api.site.accept-guests"

// Guests says whether a site is older than it was, as after a backup was restored, and what that
// changes in whom it lets in.
type Guests struct {
	Node     string        `json:"node"`
	Restored bool          `json:"restored"`
	Changes  []GuestChange `json:"changes"`
}

// Guest is who may come in: a peer, the bearer of a token, or a user of the site's own.
type Guest struct {
	Kind string `json:"kind"` // peer, token or user
	Pool string `json:"pool,omitempty"`
	Name string `json:"name"` // a site's, a token's public id, a user's
	ID   string `json:"id,omitempty"`
	Key  string `json:"key,omitempty"` // the public half
}

// What became of a guest.
const (
	GuestAdded   = "added"   // is let in, and was not
	GuestMissing = "missing" // is not let in, and was
	GuestRekeyed = "rekeyed" // comes in with another key than before
	KindPeer     = "peer"    // another site
	KindToken    = "token"   // whoever has it
	KindOwnUser  = "user"    // a service or person of the site
)

// GuestChange is what a restored backup changed, and what is to be done where it is not wanted.
type GuestChange struct {
	Guest
	Change string `json:"change"` // added, missing or rekeyed
	Do     string `json:"do"`
}
