package bus

import (
	"errors"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/proto/api"
)

func TestLoginURLs(t *testing.T) {
	o := &nats.Options{Servers: []string{"tls://u:p@n1.example:4222", "tls://u:p@127.0.0.2:4222"}}
	for address, want := range map[string][]string{
		"127.0.0.2:4222":  {"tls://u:p@127.0.0.2:4222"},
		"n1.example:4222": {"tls://u:p@n1.example:4222"},
		"127.0.0.3:4222":  {"tls://u:p@n1.example:4222", "tls://u:p@127.0.0.3:4222"},
	} {
		if got := loginURLs(o, address); !slices.Equal(got, want) {
			t.Errorf("at %s: %q, want %q", address, got, want)
		}
	}
}

func TestOnlyAnotherKeyChoosesAnotherSite(t *testing.T) {
	var pin Pin
	east, rebuilt := api.Identity{UUID: "1", Name: "east"}, api.Identity{UUID: "2", Name: "east"}
	if err := pin.note("a", "K1", east); err != nil {
		t.Fatal(err)
	}
	pin.followKey("K1")
	if err := pin.note("b", "K1", rebuilt); !errors.Is(err, ErrOtherSite) {
		t.Errorf("with the same key: %v", err)
	}
	pin.followKey("K2")
	if err := pin.note("b", "K2", rebuilt); err != nil || pin.admits("a") {
		t.Errorf("with a new key: %v; the old site is admitted: %t", err, pin.admits("a"))
	}
}
