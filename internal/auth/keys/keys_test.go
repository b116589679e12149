package keys_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"tidemark/internal/auth/keys"
)

// Peers store the public half of a pairing key, so every later release must derive the same one.
func TestPairingKeysNeverChange(t *testing.T) {
	seed, err := nkeys.EncodeSeed(nkeys.PrefixByteUser, bytes.Repeat([]byte{1}, 32))
	if err != nil {
		t.Fatal(err)
	}
	site, err := keys.Parse(seed)
	if err != nil {
		t.Fatal(err)
	}
	for peer, want := range map[string]string{
		"00ff": "UAT23ZKU7EMXAD75OPGDYGBV2FFCBA6NGYTINWY2WE2NG6HMIXLK2VBG",
		"00fe": "UAMK25VNB3TPXWETSPGFEMVA5J73JGVB5XNNP4VSE2AMK5O45BYEMBNQ",
	} {
		if key, err := site.Pairing(peer); err != nil || key.Public() != want {
			t.Errorf("the key for %s is %v (%v), want %s", peer, key, err, want)
		}
	}
}

func TestPostQuantumKeysAreRefused(t *testing.T) {
	pair, err := nkeys.CreatePairWithAlg(nkeys.PrefixByteUser, nkeys.AlgMLDSA44)
	if err != nil {
		t.Fatal(err)
	}
	if public, err := pair.PublicKey(); err != nil || keys.IsPublic(public) {
		t.Errorf("the public half is accepted, or missing: %v", err)
	}
	seed, err := pair.Seed()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := keys.Parse(seed); err == nil || !strings.Contains(err.Error(), "Ed25519") {
		t.Errorf("the seed: %v", err)
	}
}
