package natsd

import (
	"cmp"
	"context"
	"slices"

	"tidemark/internal/base/fault"
)

const keyringSubject = "tidemark.member.keyring"

// Keyring holds the keys that must be the same on all nodes of a site.
type Keyring struct {
	Node  string            `json:"node"`
	Seeds map[string]string `json:"seeds"` // by the key's name
	// InUse is set if others may know these keys, so they must stay. A node that has never joined has only generated its
	// keys.
	InUse bool `json:"in_use"`
	// Given is set if the operator specified one of the keys.
	Given bool `json:"given,omitempty"`
}

// Offer sets the keys that this node offers to the other members.
func (m *Member) Offer(own Keyring) { m.offered.Store(&own) }

func (m *Member) keyring(struct{}) *Keyring { return m.offered.Load() }

// SiteKeyring returns the site's keys. Each running server must have offered its own, so that nodes that start together
// choose from the same offers.
func (m *Member) SiteKeyring(ctx context.Context) (Keyring, error) {
	offers, all, err := gather[*Keyring](ctx, m, keyringSubject, struct{}{})
	if err != nil {
		return Keyring{}, err
	}
	chosen, ok := chooseKeyring(offers, all && len(offers) >= m.meta().Size)
	if !ok {
		return Keyring{}, fault.New(fault.Timeout, "not all nodes have said which keys they have")
	}
	return chosen, nil
}

// chooseKeyring prefers keys that are in use. Otherwise, if the offers are complete, it takes those of the first node
// by name that was given a key, or else of the first node. A nil offer comes from a node that has made none yet.
func chooseKeyring(offers []*Keyring, complete bool) (Keyring, bool) {
	complete = complete && !slices.Contains(offers, nil)
	offers = slices.DeleteFunc(offers, func(k *Keyring) bool { return k == nil })
	slices.SortFunc(offers, func(a, b *Keyring) int { return cmp.Compare(a.Node, b.Node) })
	if i := slices.IndexFunc(offers, func(k *Keyring) bool { return k.InUse }); i >= 0 {
		return *offers[i], true
	}
	if !complete || len(offers) == 0 {
		return Keyring{}, false
	}
	return *offers[max(slices.IndexFunc(offers, func(k *Keyring) bool { return k.Given }), 0)], true
}
