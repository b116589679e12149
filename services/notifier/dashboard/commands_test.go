package dashboard

import (
	"testing"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
)

// An address without a key would be refused, and would replace the reader's context.
func TestCommandsOfASiteWithKeysNameItAndNotItsAddress(t *testing.T) {
	s := &State{last: new(snapshot(at(0)))}
	s.last.Map.Site.UUID, s.last.Map.Site.Endpoint = "e", api.Endpoint{URL: "tls://e1:4222,tls://e2:4222", Auth: true}
	s.last.Map.Peers[0].URL = "tls://w:4222"
	got := s.withSite(prose.Read("tidemark status, or tidemark --nats-url tls://e2:4222 mirror demote vms/a && tidemark --nats-url tls://w:4222 mirror promote vms/a"))
	if want := "tidemark --only-at east status, or tidemark --only-at east mirror demote vms/a && tidemark --only-at west mirror promote vms/a"; got != want {
		t.Errorf("%s\nwant %s", got, want)
	}
}
