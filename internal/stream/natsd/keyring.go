package natsd

import (
	"cmp"
	"context"
	"slices"

	"tidemark/internal/base/fault"
)

const keyringSubject = "tidemark.member.keyring"

// Keyring is the keys that are to be the same at all nodes of a site.
type Keyring struct {
	Node  string            `json:"node"`
	Seeds map[string]string `json:"seeds"` // by the key's name
	// InUse: others may know these keys, so they stay. Those of a node that has never joined are only drawn.
	InUse bool `json:"in_use"`
	// Given: one of them was named by whoever started the node.
	Given bool `json:"given,omitempty"`
}

// Offer has the other members told of this node's keys when they ask.
func (m *Member) Offer(own Keyring) { m.offered.Store(&own) }

func (m *Member) keyring(struct{}) *Keyring { return m.offered.Load() }

// SiteKeyring returns the keys that count. Each server that is there must have offered its own: nodes that
// begin together choose among the same.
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

// chooseKeyring takes keys that are in use; if none are, those of the first node by name that was given one, or else of
// the first of all, provided that the offers are complete. A nil offer is a node's that has made none yet.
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
