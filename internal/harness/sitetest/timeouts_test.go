package sitetest

import (
	"testing"
	"time"
)

func TestTimeoutsFollowTheTestsChoices(t *testing.T) {
	t.Setenv(NumbersVariable, "")
	type timeouts struct {
		Full, Quorum time.Duration
		Request      time.Duration `expires:"normally"`
	}
	defaults := timeouts{30, 15, 5}
	check := func(name string, want timeouts) {
		t.Run(name, func(t *testing.T) {
			if got := Timeouts(t, defaults); got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
		})
	}
	check("none", timeouts{Distant, Distant, 5})
	SetTimeouts(t, func(to *timeouts) { to.Full = 1 })
	SetTimeouts(t, func(*struct{}) { t.Error("the choice for another service is applied") })
	check("one is set", timeouts{1, Distant, 5})
	ProductionTimeouts(t)
	check("production", defaults)
}
