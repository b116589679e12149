package volume

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
)

func TestALostConnectionIsReportedAsSuch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := repeat(t.Context(), func() (int, error) { return 0, fault.New(fault.Timeout, "%w", nats.ErrReconnectBufExceeded) })
		if fault.CodeOf(err) != fault.Timeout || !strings.Contains(err.Error(), "the site cannot be reached") {
			t.Error(err)
		}
	})
}
