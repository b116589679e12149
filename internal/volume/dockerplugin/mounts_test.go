package dockerplugin

import (
	"testing"
	"time"
)

func TestAUserThatDockerHasLostExpires(t *testing.T) {
	u, now := users{counts: map[string]int{}}, time.Unix(1e9, 0)
	u.add("lost", now)
	u.add("later", now.Add(time.Hour))
	u.remove("later")
	for after, want := range map[time.Duration]bool{time.Hour: true, time.Hour + startTimeout: false} {
		if got := u.mayBeStarting(now.Add(after)); got != want {
			t.Errorf("after %v: %t", after, got)
		}
	}
}
