package events

// KeyInvited records that the site admits a key in a role, until the key is revoked.
type KeyInvited struct {
	Name string  `json:"name"`
	Role string  `json:"role"` // gateway, driver, operator, monitor or drill
	Key  string  `json:"key"`  // the public half
	At   Instant `json:"at"`
}

// KeyRevoked records that an invited key is never admitted again. Its name is free for another key.
type KeyRevoked struct {
	Name string  `json:"name"`
	Key  string  `json:"key"`
	At   Instant `json:"at"`
}

// Kind and Subject implement [Fact].

func (*KeyInvited) Kind() string { return "key_invited" }
func (*KeyRevoked) Kind() string { return "key_revoked" }

func (f *KeyInvited) Subject() string { return "tidemark.pool." + f.Kind() }
func (f *KeyRevoked) Subject() string { return "tidemark.pool." + f.Kind() }
