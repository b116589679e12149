package natsd

import "testing"

func TestKeysOfAClusterThatBeginsToRequireThem(t *testing.T) {
	ring := func(node, inUse, proposed string) *Keyring {
		k := &Keyring{Node: node, InUse: true, Seeds: map[string]string{"site": "site"}}
		if inUse != "" {
			k.Seeds["operator"] = inUse
		} else if proposed != "" {
			k.Proposed = map[string]string{"operator": proposed}
		}
		return k
	}
	own := ring("n2", "", "second")
	for name, c := range map[string]struct {
		others   []*Keyring
		answered bool
		want     string // empty: not decided yet
	}{
		"the first to require keys": {[]*Keyring{ring("n1", "", "")}, true, "second"},
		"keys in use go first":      {[]*Keyring{ring("n1", "", "first"), nil, ring("n3", "third", "")}, false, "third"},
		"all start together":        {[]*Keyring{ring("n3", "", "third"), ring("n1", "", "first")}, true, "first"},
		"one has made no offer":     {[]*Keyring{nil, ring("n3", "", "third")}, true, ""},
		"one has not answered":      {[]*Keyring{ring("n3", "", "third")}, false, ""},
	} {
		offers := append(c.others, own)
		chosen, _ := chooseKeyring(offers, false)
		if got, ok := completeKeyring(chosen, *own, offers, c.answered); ok != (c.want != "") || ok && got.Seeds["operator"] != c.want {
			t.Errorf("%s: %v, %t", name, got.Seeds, ok)
		}
	}
}
