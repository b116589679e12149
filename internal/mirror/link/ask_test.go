package link

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestUnansweredQuestions: hundreds of questions that nobody answers, as when the node stands still that
// holds the directories, keep another one from its turn for seconds at most.
func TestUnansweredQuestions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := Over(nil, nil)
		for range 500 {
			go func() {
				_, done, err := k.Ask(t.Context())
				if err == nil {
					<-t.Context().Done()
					done()
				}
			}()
		}
		synctest.Wait()
		asked := time.Now()
		_, done, err := k.Ask(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		done()
		if waited := time.Since(asked); waited > 20*time.Second {
			t.Errorf("it waited for %s", waited)
		}
	})
}
