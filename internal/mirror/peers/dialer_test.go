package peers

import (
	"testing"
	"unicode/utf8"

	"tidemark/internal/auth/keys"
)

func TestProof(t *testing.T) {
	var d [2]Dialer
	for i := range d {
		key, err := keys.New()
		if err != nil {
			t.Fatal(err)
		}
		d[i].Key = key
	}
	r, err := d[0].Sign("a.greet", "vms", map[string]string{"from": "<w>"})
	if err != nil {
		t.Fatal(err)
	}
	if !Proves(r, "a.greet", d[0].Public()) {
		t.Error("it does not prove who sent it")
	}
	forged := r
	forged.Body = []byte(`{"from":"x"}`)
	if Proves(r, "a.leave", d[0].Public()) || Proves(r, "a.greet", d[1].Public()) || Proves(r, "a.greet", "") || Proves(forged, "a.greet", d[0].Public()) {
		t.Error("it proves another request, or another sender")
	}
	if unsigned, err := (Dialer{}).Sign("a.greet", "vms", 1); err != nil || Proves(unsigned, "a.greet", d[0].Public()) {
		t.Errorf("without a signature: %v", err)
	}
	if utf8.Valid(signedBytes("a.greet", r.Body)) {
		t.Error("a NATS server could have it signed as its challenge")
	}
}
