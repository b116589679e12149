package loss

import (
	"testing"

	"tidemark/events"
)

func TestWhenAClientThatReconnectsIsOutdated(t *testing.T) {
	t.Parallel()
	at := func(entry uint32) *events.Position { return new(events.At(1, entry)) }
	for name, c := range map[string]struct {
		change func(*binding, *Found)
		want   string
	}{
		"nothing has changed":        {func(*binding, *Found) {}, ""},
		"its own writes":             {func(_ *binding, f *Found) { f.Content, f.Written = at(7), *at(7) }, ""},
		"a fail-over without a loss": {func(_ *binding, f *Found) { f.Timeline = "new" }, ""},
		"another's write":            {func(_ *binding, f *Found) { f.Content = at(7) }, reasonChanged},
		"a writer that it knows":     {func(b *binding, f *Found) { b.Beside, f.Content = true, at(7) }, ""},
		"a rollback beside that one": {func(b *binding, f *Found) { b.Beside, f.Content, f.Timeline = true, at(7), "new" }, reasonChanged},
		"older content":              {func(_ *binding, f *Found) { f.Content = at(3) }, reasonOlder},
		"a shared image":             {func(_ *binding, f *Found) { f.Content, f.Shared = at(3), true }, ""},
		"a lenient reader":           {func(_ *binding, f *Found) { f.Content, f.Lenient = at(3), true }, ""},
		"a lenient writer":           {func(b *binding, f *Found) { b.Wrote, f.Content, f.Lenient = true, at(3), true }, reasonOlder},
		"a node's new timeline":      {func(_ *binding, f *Found) { f.Content, f.Timeline = nil, "new" }, reasonOlder},
		"a start elsewhere":          {func(_ *binding, f *Found) { f.Fence = "@b" }, ReasonFenced},
		"an owner that was upgraded": {func(b *binding, f *Found) { b.Fence, f.Content = "", at(7) }, ""},
		"an owner of release 0.6.0":  {func(_ *binding, f *Found) { f.Fence, f.Content = "", at(7) }, ""},
	} {
		b, now := binding{Timeline: "old", Fence: "@a", Content: *at(5)}, Found{Timeline: "old", Fence: "@a", Content: at(5)}
		c.change(&b, &now)
		if got := b.outdated(now); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
