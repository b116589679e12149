package hints

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
)

func TestPeerPutsNoCommandIntoAnError(t *testing.T) {
	sent := fault.New(fault.Busy, "%s, or `%s`", "run `tidemark pool remove vms`", Command("pool", "remove", "vms"))
	if got := WithoutForeignCommands(sent).String(); strings.Contains(got, "tidemark ") {
		t.Error(got)
	}
}

func TestStoredErrorWithoutADiagnosisKeepsItsLinesWhole(t *testing.T) {
	const line = "tidemark journal reset vms/a && tidemark --only-at west mirror resync vms/a"
	_, d := Decode(fault.Corrupt, "it has a gap; or `"+line+"` helps, or `tidemark df`", "")
	if d.Remedies.String() != line+", or tidemark df" || d.Cause != "it has a gap" || d.Kind != "corrupt" {
		t.Errorf("%+v", d)
	}
}

func TestPreviousReleaseReadsAStoredDiagnosis(t *testing.T) {
	var d struct{ Cause string }
	stored := Encode(Errorf("%w; or `%s`", errors.New("open /var/lib/tidemark"), Here("df")))
	if err := json.Unmarshal([]byte(stored), &d); err != nil || d.Cause != "open /var/lib/tidemark" {
		t.Errorf("%s: %v", stored, err)
	}
}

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
