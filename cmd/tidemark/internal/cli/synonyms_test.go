package cli

import (
	"strings"
	"testing"
)

func TestSynonymsSetTheCommandsOwnForm(t *testing.T) {
	for line, want := range map[string]string{
		"mirror set p/d --bandwidth 10Mi":          "limit=10MiB",
		"mirror resync p/d --keep-conflicts":       "keep-refused=true",
		"mirror resync p/d --keep-conflicts=false": "keep-refused=false",
		"schedule create p/d s --repo r":           "backup=r",
		"flatten p/d/i --wait=false":               "async=true",
		"job pivot p/d/i --wait":                   "async=false",
		"journal disconnect p/d west.n1":           "client=west.n1",
		"job limit p/d/i --bandwidth 1Gi":          "bandwidth=1GiB",
		"job limit p/d/i 1M --bandwidth 2M":        "",
		"journal disconnect p/d a --client b":      "",
		"flatten p/d/i --wait --async":             "",
		"restore p/d --wait=false":                 "",
		"mirror set p/d --bandwidth fast":          "",
		"mark remove p/d":                          "",
	} {
		cmd, rest, _ := newRoot(&cli{}).Find(strings.Fields(line))
		err := cmd.ParseFlags(rest)
		if err == nil {
			err = cmd.ValidateArgs(cmd.Flags().Args())
		}
		if flag, value, valid := strings.Cut(want, "="); valid != (err == nil) || valid && cmd.Flag(flag).Value.String() != value {
			t.Errorf("%s: want %q: %v", line, want, err)
		}
	}
	root := newRoot(&cli{})
	for name := range synonyms() {
		if cmd, _, _ := root.Find(strings.Fields(name)); cmd.CommandPath() != "tidemark "+name {
			t.Errorf("%q is no command", name)
		}
	}
}
