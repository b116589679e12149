package backup

import (
	"log/slog"
	"testing"

	"tidemark/internal/proto/api"
)

func TestLostRangesAreJoinedAndBounded(t *testing.T) {
	l := losses{log: slog.New(slog.DiscardHandler)}
	l.add("a", 0, 1)
	l.add("a", 1, 1)
	for i := range uint64(api.LostRangesMax) {
		l.add("b", 2+2*i, 1)
	}
	l.flush()
	if l.ranges[0] != (api.LostRange{Image: "a", Length: 2}) || len(l.ranges) != api.LostRangesMax || l.bytes != 2+api.LostRangesMax {
		t.Errorf("%d bytes in %+v", l.bytes, l.ranges)
	}
}
