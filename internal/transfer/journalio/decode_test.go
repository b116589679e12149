package journalio

import (
	"encoding/json"
	"testing"

	"tidemark/events"
)

func FuzzDecode(f *testing.F) {
	tag, claim := events.TagClaimed{Tag: 1, Reason: events.TagOpened}.Encode(1)
	b := events.NewBatchBuilder(nil)
	b.Append(events.Entry{Event: events.Written{Image: 1, Data: []byte("x")}})
	batch, _ := b.Seal(1, claim, 0, 1)
	fact, _ := events.Marshal(&events.PoolCreated{Pool: "p"})
	for _, seed := range [][]byte{tag, batch, fact, []byte("93"), nil} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := DecodeMessage(unhex(data))
		if err != nil {
			return
		}
		if _, err := json.Marshal(m); err != nil {
			t.Errorf("decoded, but not printable: %v", err)
		}
	})
}
