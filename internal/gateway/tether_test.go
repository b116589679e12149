package gateway

import (
	"log/slog"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/loss"
)

// An operator can clear the loss, so only the end of the tether keeps the guest from being resumed.
func TestLossEndsTheTethersOnItsImage(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	losses, err := loss.Open(vfs.OS(), t.TempDir(), log)
	if err != nil {
		t.Fatal(err)
	}
	lost, other := &mapping{Process: 7}, &mapping{Process: 7}
	lost.Image.Image, other.Image.Image = 1, 2
	l := &link{clientEnv: &clientEnv{}}
	l.losses, l.logger, l.state.Mapped = losses, log, []*mapping{lost, other}
	l.recordLoss(lost.Image.Image, 1, "a write was refused")
	if lost.err() == nil || other.err() != nil {
		t.Errorf("the tether on the image has the error %v, and another %v", lost.err(), other.err())
	}
}
