package overview

import (
	"strings"
	"testing"

	"tidemark/internal/proto/api"
)

func TestLinkWarnings(t *testing.T) {
	type nodes = map[string]api.Links
	names := strings.Fields
	for name, c := range map[string]struct {
		links nodes
		want  string
	}{
		"whole":                    {nodes{"a": {Linked: names("b c")}, "b": {Linked: names("a c")}, "c": {Linked: names("a b")}}, ""},
		"one cut, from the third":  {nodes{"a": {Linked: names("c")}, "b": {Linked: names("c")}, "c": {Linked: names("a b")}}, "link a-b"},
		"one cut, from its end":    {nodes{"a": {Linked: names("c"), Stopped: names("b")}, "c": {Linked: names("a b")}}, "link a-b"},
		"silent":                   {nodes{"a": {Linked: names("b"), Silent: names("c")}, "b": {Linked: names("a")}}, "link a-c?, link b-c?"},
		"stopped":                  {nodes{"a": {Linked: names("b"), Stopped: names("c")}, "b": {Linked: names("a"), Silent: names("c")}}, ""},
		"refused, but it answers":  {nodes{"a": {Linked: names("b"), Stopped: names("c")}, "b": {Linked: names("a"), Stopped: names("c")}, "c": {}}, "link a-c, link b-c"},
		"all cut":                  {nodes{"a": {}, "b": {}, "c": {}}, "link a-b, link a-c, link b-c"},
		"alone":                    {nodes{"a": {Silent: names("b c")}}, "link a-b?, link a-c?"},
		"others that report none":  {nodes{"a": {Linked: names("b c")}}, ""},
		"a site without a cluster": {nodes{}, ""},
	} {
		var got []string
		for _, w := range linkWarnings(c.links) {
			if strings.Contains(w.Message.String(), "is down") {
				w.What += "?"
			}
			got = append(got, w.What)
		}
		if strings.Join(got, ", ") != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
