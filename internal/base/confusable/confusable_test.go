package confusable

import (
	"slices"
	"testing"

	"tidemark/internal/base/fault"
)

const composed, decomposed = "Pr\u00fcfung", "Pru\u0308fung"

func TestCheck(t *testing.T) {
	for _, c := range []struct {
		name, other string
		refused     bool
	}{
		{composed, decomposed, true},
		{decomposed, composed, true},
		{composed, composed, false},
		{"Prufung", composed, false},
		{"Disk", "disk", false},
		{"K", "\u212a", true}, // the sign for kelvin
	} {
		err := Check(c.name, slices.Values([]string{"other", c.other}))
		if (fault.CodeOf(err) == fault.Exists) != c.refused {
			t.Errorf("%+q beside %+q: %v", c.name, c.other, err)
		}
	}
}

func TestCheckPath(t *testing.T) {
	existing := slices.Values([]string{"/", "/a/" + composed + "/b", "/c"})
	for path, refused := range map[string]bool{
		"/a/" + decomposed: true, "/a/" + decomposed + "/b/c": true, "/a/" + composed + "/c": false, "/a": false,
		"/c/" + decomposed: false, "/" + decomposed: false, "/": false,
	} {
		if err := CheckPath(path, existing); (err != nil) != refused {
			t.Errorf("%+q: %v", path, err)
		}
	}
}
