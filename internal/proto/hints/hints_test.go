package hints

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/prose"
)

func TestKeep(t *testing.T) {
	name := events.DirectoryName{Pool: "vms", Path: "/prod"}
	east := Place{Site: "east", URL: "nats://u:secret@east:4222", Primary: true}
	west, north := Place{Site: "west", URL: "tls://west"}, Place{Site: "north"}
	for _, c := range []struct {
		got  fmt.Stringer
		want string
	}{
		{Keep(name, east, west, north), "tidemark --nats-url tls://west mirror resync --keep east --keep-refused vms/prod" +
			" && tidemark --only-at north mirror resync --keep east --keep-refused vms/prod"},
		{Keep(name, west, east), "tidemark --nats-url tls://west mirror promote --force --keep west vms/prod" +
			" && tidemark --nats-url nats://u:xxxxx@east:4222 mirror resync --keep west --keep-refused vms/prod"},
		{Resync(name, Place{Site: "west", Broken: true}, ""), "tidemark --only-at west mirror resync vms/prod"},
		{Keep(name, west, Place{Site: "east", Primary: true, Lost: true}), "tidemark --nats-url tls://west mirror promote --force --keep west vms/prod" +
			" && tidemark --only-at east journal reset --keep east vms/prod && tidemark --only-at east mirror resync --keep west --keep-refused vms/prod"},
		{Keep(name, Place{Site: "east", Primary: true, Lost: true}, north), "tidemark --only-at east journal reset --keep east vms/prod" +
			" && tidemark --only-at north mirror resync --keep east --keep-refused vms/prod"},
	} {
		if c.got.String() != c.want {
			t.Errorf("%s\nwant %s", c.got, c.want)
		}
	}
}

// A command that names no site gets the one that it was printed at.
func TestSaidTo(t *testing.T) {
	for _, c := range []struct{ url, text, want string }{
		{"nats://w:4222", "mend it, then: tidemark mirror resync vms/a", "mend it, then: tidemark --nats-url nats://w:4222 mirror resync vms/a"},
		{"nats://w:4222", "`" + Command("dir", "remove", "vms/a b").String() + "`, or tidemark status", "`tidemark --nats-url nats://w:4222 dir remove 'vms/a b'`, or tidemark --nats-url nats://w:4222 status"},
		{"nats://w:4222", "tidemark --nats-url nats://e:4222 mirror resync vms/a", "tidemark --nats-url nats://e:4222 mirror resync vms/a"},
		{"nats://w:4222", Command("cluster", "status", "vms/a").String(), "tidemark --nats-url nats://w:4222 cluster status vms/a"},
		{"nats://w:4222", "start a node: tidemark serve", "start a node: tidemark serve"},
		{"nats://w:4222", Command("client", "evict", "vms/a").String(), "tidemark --nats-url nats://w:4222 client evict vms/a"},
		{"nats://w:4222", "`tidemark cluster rescue --data d`", "`tidemark cluster rescue --data d`"},
		{"nats://w:4222", "tidemark status --context east", "tidemark status --context east"},
		{"nats://w:4222", "tidemark --only-at east status", "tidemark --only-at east status"},
		{"nats://w:4222", "vms/my tidemark status is full", "vms/my tidemark status is full"},
		{"nats://w:4222", Command("dir", "remove", "vms/it's a tidemark job").String(), `tidemark --nats-url nats://w:4222 dir remove 'vms/it'\''s a tidemark job'`},
		{"nats://u:secret@w:4222", "tidemark status", "tidemark status"},
	} {
		if got := WithSite(c.url, prose.Read(c.text)); got != c.want {
			t.Errorf("%s\nwant %s", got, c.want)
		}
	}
}
