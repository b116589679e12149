package guest

import (
	"context"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/hypervisor"
)

// AwaitResumes waits until the watcher has resumed the guests of this machine that a disk error has paused, because a
// paused guest cannot shut down. It returns once no guest has awaited a resume for [steadyAfter]. One look is not
// enough, because a guest whose gateway has just restarted pauses only at its next request.
func (h Host) AwaitResumes(ctx context.Context) error {
	var last []watched
	calmSince := time.Now()
	for {
		domains, err := h.survey(ctx, last)
		if err != nil {
			return err
		}
		last = domains
		running := false
		for _, d := range domains {
			if !d.state.Active() || !d.live.lasting() {
				continue
			}
			running = true
			if d.awaitsResume(ctx) {
				calmSince = time.Now()
			}
		}
		if !running || time.Since(calmSince) >= steadyAfter {
			return nil
		}
		if !wait.Sleep(ctx, dialInterval) {
			return fault.New(fault.Timeout, "a guest is still paused, and cannot shut down")
		}
	}
}

// awaitsResume reports whether a disk's error may have paused the guest, and the watcher has not decided to leave it
// paused for good.
func (d watched) awaitsResume(ctx context.Context) bool {
	if d.state != hypervisor.Paused || localFiles("").lastTethers(d.UUID).Never != "" {
		return false
	}
	target, err := d.handle.FailedDisk(ctx)
	return target != "" || err != nil
}
