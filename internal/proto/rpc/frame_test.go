package rpc

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
)

func TestAReasonTravelsWhateverTheWords(t *testing.T) {
	refusal := fault.New(fault.Busy, "other words").Because(fault.HasSnapshots)
	sent := fault.New(fault.Busy, "remove: %w", fmt.Errorf("check: %w", refusal))
	if got := AnsweredError(encodeAnswer(nil, sent, events.LevelNewest)); fault.ReasonOf(got) != fault.HasSnapshots || got.Error() != sent.Error() {
		t.Errorf("%#v", got)
	}
}

func TestCommandsTravelAsValuesExceptToThePreviousRelease(t *testing.T) {
	sent := fmt.Errorf("open %s: %w", "`tidemark df`", fault.New(fault.Busy, "run `%s`", prose.Command{Words: []string{"scrub"}}))
	if got := AnsweredError(encodeAnswer(nil, sent, events.LevelCommands)); prose.Of(got) != prose.Of(sent) || len(prose.Of(got).Commands()) != 1 {
		t.Errorf("%#v", got)
	}
	const rendered = `{"error":{"code":"busy","message":"open ` + "`tidemark df`: run `tidemark scrub`" + `"}}`
	if got := encodeAnswer(nil, sent, events.LevelOldest); string(got) != rendered {
		t.Errorf("%s", got)
	}
}
