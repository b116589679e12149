package follow

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/services/replayer/internal/config"
)

func TestAbsentDirectoryIsAskedForEverMoreRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st, attempts := &Status{}, 0
		absent := SiteError{Err: MarkAbsent(fault.New(fault.NotFound, "there is no directory"))}
		for began := time.Now(); time.Since(began) < 24*time.Hour; attempts++ {
			<-time.After(max(st.AbsenceDelay(absent), config.RetryBackoffMax))
		}
		if attempts < 288 || attempts > 330 {
			t.Errorf("%d attempts in a day, want about one in five minutes", attempts)
		}
		if delay := st.AbsenceDelay(errors.Join(absent, SiteError{Err: errLost})); delay != 0 {
			t.Errorf("a silent site may have the directory, but is asked only after %v", delay)
		}
	})
}
