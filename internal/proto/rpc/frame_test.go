package rpc

import (
	"fmt"
	"testing"

	"tidemark/internal/base/fault"
)

func TestAReasonTravelsWhateverTheWords(t *testing.T) {
	refusal := fault.New(fault.Busy, "other words").Because(fault.HasSnapshots)
	sent := fault.New(fault.Busy, "remove: %w", fmt.Errorf("check: %w", refusal))
	if got := AnsweredError(encodeAnswer(nil, sent)); fault.ReasonOf(got) != fault.HasSnapshots || got.Error() != sent.Error() {
		t.Errorf("%#v", got)
	}
}
