package admin

import (
	"strings"
	"testing"

	"tidemark/internal/base/quantity"
)

func TestLossNamesThePeriodThatItCannotCount(t *testing.T) {
	for _, l := range []Loss{{}, {Entries: 3, Bytes: 4096}} {
		l.Known, l.Site, l.Heard = true, "east", 180
		if text := l.String(); strings.Contains(text, " 0s") || !strings.Contains(text, "wrote in the last "+quantity.Seconds(l.Heard)) {
			t.Error(text)
		}
	}
}
