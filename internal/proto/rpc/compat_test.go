package rpc_test

import (
	"encoding/json"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// A service of release 0.1.0 drops a journal that is reset. It rejects a request that expects the journal to be kept.
func TestResetIsRefusedWhereNothingIsKept(t *testing.T) {
	asked, err := json.Marshal(api.JournalResetRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := rpc.DecodeRequest[api.Nothing](api.JournalReset.Name, asked); fault.CodeOf(err) != fault.Usage {
		t.Errorf("the first release takes %s: %v", asked, err)
	}
	if _, err := rpc.DecodeRequest[api.JournalResetRequest](api.JournalReset.Name, []byte("{}")); err != nil {
		t.Errorf("what the first release asks: %v", err)
	}
}
