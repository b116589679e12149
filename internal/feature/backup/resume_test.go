package backup

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
)

func TestRemainderOfARestore(t *testing.T) {
	const id, older = "20260301T020000Z-6c1f93d2aaaaaaaa", "20260228T020000Z-6c1f93d2bbbbbbbb"
	a, b := "a"+repo.DraftSuffix(id), "b"+repo.DraftSuffix(id)
	backup := repo.Backup{ID: id, Images: []repo.Image{{Names: []string{"a", "boot"}}, {Names: []string{"b"}}}}
	image := func(from string, names ...string) target {
		return target{uuid: names[0][:1], names: names, restoredFrom: from}
	}
	for name, c := range map[string]struct {
		present []target
		want    string
	}{
		"empty":                   {nil, "write a, write b"},
		"killed in the first":     {[]target{image("", a), image("", b)}, "remove a, remove b, write a, write b"},
		"killed in the second":    {[]target{image(id, a), image("", b)}, "remove b, name a, write b"},
		"killed after a link":     {[]target{image(id, a, "boot"), image(id, b)}, "name a, name b"},
		"killed after a rename":   {[]target{image(id, "a", "boot"), image(id, b)}, "name b"},
		"done":                    {[]target{image(id, "a", "boot"), image(id, "b")}, ""},
		"done, and changed since": {[]target{image(id, "renamed"), image("", "new")}, ""},
		"a newer backup has come": {[]target{image(older, "a"+repo.DraftSuffix(older))}, "remove a, write a, write b"},
		"done from another":       {[]target{image(older, "a")}, "exists"},
		"a user's, same names":    {[]target{image("", "a", "boot"), image("", "b")}, "exists"},
		"a user's, like a draft":  {[]target{image("", "a.restoring-12345678")}, "exists"},
		"a user has linked one":   {[]target{image("", a, "mine")}, "exists"},
		"a user has renamed one":  {[]target{image(id, "a"), image("", b)}, "remove b, write b"},
	} {
		rest, err := remainderOf(backup, c.present, []string{older, id})
		var steps []string
		for _, uuid := range rest.obsolete {
			steps = append(steps, "remove "+uuid)
		}
		for _, image := range rest.images {
			verb := "write "
			if rest.whole[temporaryName(id, image)].uuid != "" {
				verb = "name "
			}
			steps = append(steps, verb+image.Names[0])
		}
		if err != nil {
			steps = []string{fmt.Sprint(fault.CodeOf(err))}
		}
		if got := strings.Join(steps, ", "); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
