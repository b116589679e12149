package hints

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
)

func TestErrorKeepsItsRemedies(t *testing.T) {
	west := Place{Site: "west", URL: "nats://u:secret@west"}
	err := Errorf("%w; or `%s` helps", prose.Errorf("try `%s`", Command("pool", "remove", "vms")), west.Step("scrub", "vms/it's"))
	err = fmt.Errorf("open: %w", Fault(fault.Busy, "%w; or `%s`", err, Line{Here("df"), Here("status")}))
	stored := Encode(err)
	const want = `tidemark --nats-url nats://u:xxxxx@west scrub 'vms/it'\''s', or tidemark df && tidemark status`
	if text, d := Decode(fault.Busy, err.Error(), stored); text != prose.Of(err) || d.Remedies.String() != want || d.Kind != "busy" || strings.Contains(d.Cause.String(), "scrub") || strings.Contains(stored, "secret") {
		t.Error(stored)
	}
	if got := WithoutForeignCommands(err); len(got.Commands()) != 3 || !strings.Contains(got.String(), "try `a command at that site`") {
		t.Error(got)
	}
}
