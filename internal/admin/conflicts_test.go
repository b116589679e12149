package admin

import (
	"slices"
	"testing"

	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

func TestConflictImagesAreOnlyThoseThatTidemarkNamed(t *testing.T) {
	image := func(name, of string) api.Image { return api.Image{Name: "p/d/" + name, Image: name, ConflictOf: of} }
	found := conflictsOf(api.Directory{Pool: "p", Path: "/d", Name: "p/d", Node: "n1"},
		[]api.Image{image("a", ""), image("a.conflict-1.2", "a"), image("a.conflict-keep", "a"), image("mine.conflict-1.2", "")},
		[]api.DivergedCopy{
			{Name: "p/d", Node: "n1", Images: []string{"a.conflict-1.2"}},
			{Name: "p/d", Node: "n2", Images: []string{"b.conflict-3.4"}},
			{Name: "p/other", Node: "n2", Images: []string{"c.conflict-3.4"}},
		})
	got := lists.Map(found, func(c Conflict) string { return c.Name + " " + c.ConflictOf + " " + c.Node })
	if want := []string{"p/d/a.conflict-1.2 a n1", "p/d/b.conflict-3.4 b n2"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
