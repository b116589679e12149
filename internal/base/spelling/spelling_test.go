package spelling

import "testing"

func TestNearest(t *testing.T) {
	for word, want := range map[string]string{
		"lsit": "list", "LIST": "list", "promot": "promote", "demoet": "demote", "snapshot": "snap", "max-bytes": "journal-max-bytes",
		"bogus": "", "x": "", "": "",
	} {
		if got := Nearest(word, []string{"demote", "journal-max-bytes", "list", "promote", "snap"}); got != want {
			t.Errorf("%q: %q, want %q", word, got, want)
		}
	}
}
