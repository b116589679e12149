//go:build long

package alerting

import (
	"testing"

	"github.com/prometheus/common/model"
)

func TestSelectors(t *testing.T) {
	for expression, want := range map[string]bool{
		`sum(rate(a[1m]))`: true, `a{pool="vms"}`: true, `a{pool="v.s"}`: false, `a{pool!="vms"}`: false, `a{pool=~"v.s|x"}`: true,
		`a{pool=~"v"}`: false, `a{pool!~"v.*"}`: false, `a{pool="vms",role="x"}`: false, `a{role!="x"}`: true,
	} {
		found, err := Selectors(t.Context(), expression)
		if err != nil || len(found) != 1 || found[0].Name != "a" || found[0].Matches(model.LabelSet{"pool": "vms"}) != want {
			t.Errorf("%s: %v (%v) should match: %v", expression, found, err, want)
		}
	}
	if _, err := Selectors(t.Context(), "sum(a"); err == nil {
		t.Error("an open bracket is accepted")
	}
}
