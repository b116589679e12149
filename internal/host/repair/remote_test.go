package repair

import (
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"tidemark/internal/mirror/bandwidth"
	"tidemark/internal/store"
)

// wholeOffer returns an offer of all blocks of an object of the default size.
func wholeOffer() store.Offer {
	const blocks = store.ObjectSizeDefault / store.BlockSize
	return store.Offer{
		Layer: 1, Owner: 1, Version: 1 << 40, AtLeast: 1 << 40, AtMost: 1 << 40, Blocks: store.BlockRange(0, blocks),
		States: make([]store.BlockState, blocks), Sums: slices.Repeat([]store.Checksum{0xfedcba98}, blocks),
	}
}

func TestPrintsOfABusyObjectAreSmall(t *testing.T) {
	want := wholeOffer()
	encoded, err := json.Marshal([]any{objectsOf([]store.Showing{{Blocks: want.Blocks}}), pack(want)})
	if err != nil || len(encoded) > store.ObjectSizeDefault/500 {
		t.Errorf("%d bytes, %v", len(encoded), err)
	}
	for _, state := range []store.BlockState{store.BlockGood, store.BlockBad} {
		want.States[7] = state
		if got, err := pack(want).unpack(); err != nil || !cmp.Equal(want, got) {
			t.Errorf("with a block in the state %d: %v, %s", state, err, cmp.Diff(want, got))
		}
	}
	short := pack(want)
	short.Prints = short.Prints[:5]
	if _, err := short.unpack(); err == nil {
		t.Error("an offer with too few prints is accepted")
	}
}

func TestRepliesKeepToThePeersCap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 1000
		lane := bandwidth.NewLane(rate)
		r := Remote{Lane: func() *bandwidth.Lane { return lane }}
		reply := pack(wholeOffer())
		began := time.Now()
		if err := r.charge(t.Context(), reply); err != nil || time.Since(began).Seconds()*rate < float64(len(reply.Prints)) {
			t.Errorf("%d bytes took %v: %v", len(reply.Prints), time.Since(began), err)
		}
	})
}
