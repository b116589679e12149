package mirror

import (
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/services/replayer/internal/follow"
)

func TestOnlyAHandoverIsRetriedAtOnce(t *testing.T) {
	t.Parallel()
	noService := follow.SiteError{Err: nats.ErrNoResponders}
	for name, c := range map[string]struct {
		before []error
		want   int
	}{
		"no session yet":          {nil, 0},
		"the source ended one":    {[]error{follow.ErrReconnect}, handoverRetriesMax},
		"another failure follows": {[]error{follow.ErrReconnect, nats.ErrTimeout}, 0},
	} {
		var retries handoverRetries
		for _, err := range c.before {
			if retries.take(err) {
				t.Errorf("%s: %v is retried", name, err)
			}
		}
		got := 0
		for got <= c.want && retries.take(noService) {
			got++
		}
		if got != c.want {
			t.Errorf("%s: %d retries, want %d", name, got, c.want)
		}
	}
}
