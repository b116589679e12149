package cli

import (
	"bytes"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

func TestStatusQualifiesADurabilityThatAServerDoesNotProvide(t *testing.T) {
	var out bytes.Buffer
	c := &cli{Out: &out, Format: term.FormatTable}
	site := testSite()
	site.setAttention([]overview.Warning{overview.Recorded(condition.ServerNotSyncing, "nats s1", "it does not sync", "restart it")})
	if err := c.Show(site, site.table); err != nil {
		t.Fatal(err)
	}
	if text := out.String(); !strings.Contains(text, "sync (at risk)") || strings.Count(text, "at risk") != 1 {
		t.Error(text)
	}
}
