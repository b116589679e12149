package api

// AccessCompare asks each process that runs the policy service to compare the users that the site admits with those
// that it admitted before. Nothing -> AccessReport
const GuestsCompare = "tidemark.api.site.guests"

// AccessAccept confirms the users that the site admits now, which ends the warning. It has its own subject, so that a
// read-only key cannot send it. Nothing -> AccessReport
const GuestsAccept = "tidemark.api.site.accept-guests"

// AccessReport reports whether a site's state has gone back in time, as after a restore from backup, and how that
// changes the users that it admits.
type Guests struct {
	Node     string        `json:"node"`
	Restored bool          `json:"restored"`
	Changes  []GuestChange `json:"changes"`
}

// Principal is a user that the site admits: a peer, the bearer of a token, or one of the site's own users.
type Guest struct {
	Kind string `json:"kind"` // peer, token or user
	Pool string `json:"pool,omitempty"`
	Name string `json:"name"` // a site's, a token's public id, a user's
	ID   string `json:"id,omitempty"`
	Key  string `json:"key,omitempty"` // the public half
}

// The changes and the kinds of a [Principal].
const (
	GuestAdded   = "added"   // is admitted, and was not
	GuestMissing = "missing" // is not admitted, and was
	GuestRekeyed = "rekeyed" // has a different key than before
	KindPeer     = "peer"    // another site
	KindToken    = "token"   // the bearer of a token
	KindOwnUser  = "user"    // a service or person of the site
)

// AccessChange is one change that a restored backup has caused, and how to undo it.
type GuestChange struct {
	Guest
	Change string `json:"change"` // added, missing or rekeyed
	Do     string `json:"do"`
}
