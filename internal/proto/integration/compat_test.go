package integration_test

import (
	"context"
	"encoding/json"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// A service of release 0.1.0 drops a journal that is reset. It rejects a request that expects the journal to be kept.
func TestResetIsRefusedWhereNothingIsKept(t *testing.T) {
	t.Parallel()
	nc := conn(t)
	serve(t, nc,
		rpc.On("test.first", func(context.Context, api.Nothing) (answer, error) { return answer{}, nil }),
		rpc.On("test.current", func(context.Context, api.JournalResetRequest) (answer, error) { return answer{}, nil }))
	if _, err := callPlain[answer](within(t), nc, "test.first", api.JournalResetRequest{}); fault.CodeOf(err) != fault.Usage {
		t.Errorf("the first release takes the request: %v", err)
	}
	if _, err := callPlain[answer](within(t), nc, "test.current", json.RawMessage("{}")); err != nil {
		t.Errorf("what the first release asks: %v", err)
	}
}
