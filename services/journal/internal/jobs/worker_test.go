package jobs

import (
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	"tidemark/events"
	"tidemark/internal/store"
)

func TestRetryGivesUp(t *testing.T) {
	t.Parallel()
	job := store.Job{Intent: events.JobCreated{OnError: events.OnErrorRetry}}
	cause := errors.New("x" + strings.Repeat("ä", errorBytesMax))
	if event := failureEvent(job, cause, attemptsMax-1); event != nil {
		t.Errorf("before the last try: %+v", event)
	}
	event, _ := failureEvent(job, cause, attemptsMax).(events.JobDecided)
	if event.Ending != events.JobFailed || len(event.Error) > errorBytesMax || !utf8.ValidString(event.Error) {
		t.Errorf("after it: %+v", event)
	}
	job.Ending = events.JobCancelled
	if event := failureEvent(job, cause, attemptsMax); event != nil {
		t.Errorf("of one that is decided: %+v", event)
	}
}
