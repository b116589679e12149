package guest

// A guest's clock stands still while the guest is paused or saved. Its agent can set the clock afterwards.

import (
	"context"
	"encoding/xml"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/guest/hypervisor"
)

const (
	// clockSetting in [SettingsFile] turns the setting of clocks off.
	clockSetting = "TIDEMARK_GUEST_SET_CLOCK"
	agentChannel = "org.qemu.guest_agent.0"

	// clockDelay is how long a resumed guest must run before its clock is set, and the pause between two attempts. It
	// outlasts a round, so a guest that keeps pausing gets its clock only after its last resume.
	clockDelay       = 2 * roundInterval
	clockAttemptsMax = 5
	// clockLagMax is how long an attempt may take. The time that it has carried may be that old.
	clockLagMax = 2 * time.Second
	// clocksAtOnceMax leaves most of libvirt's workers free, even if no agent answers.
	clocksAtOnceMax = 4
)

// clocked is what the setting of a clock needs of a [hypervisor.Domain].
type clocked interface {
	State(ctx context.Context) (hypervisor.State, error)
	SetClock(ctx context.Context) error
}

// setsClocks reports whether the text of [SettingsFile] lets Tidemark set the clocks of guests.
func setsClocks(settings string) bool {
	return !slices.Contains([]string{"no", "off", "false", "0"}, strings.ToLower(setting(settings, clockSetting)))
}

// hasAgent reports whether the domain has a channel for qemu's guest agent. It returns false if libvirt knows that no
// agent is connected to that channel.
func (d domain) hasAgent() bool {
	var parsed struct {
		Channels []struct {
			Name  string `xml:"name,attr"`
			State string `xml:"state,attr"`
		} `xml:"devices>channel>target"`
	}
	_ = xml.Unmarshal([]byte(d.text), &parsed) // the text has been parsed before, so it is valid
	for _, c := range parsed.Channels {
		if c.Name == agentChannel {
			return c.State != "disconnected"
		}
	}
	return false
}

// setClock sets a running guest's clock through the guest's agent, in up to [clockAttemptsMax] attempts. A slow attempt
// counts as failed, because the time that it has delivered may be outdated. If the guest is not running, setClock gives
// up without an error, and the clock is set after the guest's next resume.
func setClock(ctx context.Context, g clocked) error {
	for attempt := 1; ; attempt++ {
		if state, err := g.State(ctx); state != hypervisor.Running {
			return err
		}
		began := time.Now()
		err := g.SetClock(ctx)
		if took := time.Since(began); err == nil && took > clockLagMax {
			err = fmt.Errorf("its agent took %s to answer", took.Round(time.Second))
		}
		if err == nil || attempt == clockAttemptsMax || !wait.Sleep(ctx, clockDelay) {
			return err
		}
	}
}

// clockSetter sets the clocks of the guests that the watcher resumes.
type clockSetter struct {
	log   *slog.Logger
	files localFiles
	turns chan struct{} // has an element for each guest whose clock is being set
}

func newClockSetter(log *slog.Logger, files localFiles) clockSetter {
	return clockSetter{log: log, files: files, turns: make(chan struct{}, clocksAtOnceMax)}
}

// guestClock is what a [clockSetter] remembers of one qemu process.
type guestClock struct {
	cancel context.CancelFunc // ends the attempts that follow the last resume
	ended  chan struct{}      // closed after those
}

// afterResume sets the clock of a guest that was just resumed, in the background, if the guest has an agent. It first
// cancels and awaits the attempts that followed the previous resume, which clock remembers. Calls for one guest must
// not overlap.
func (s clockSetter) afterResume(ctx context.Context, clock *guestClock, g clocked, d domain) {
	if !d.hasAgent() {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	earlier := *clock
	ended := make(chan struct{})
	*clock = guestClock{cancel: cancel, ended: ended}
	go func() {
		defer close(ended)
		defer cancel()
		if earlier.cancel != nil {
			earlier.cancel()
			<-earlier.ended // an earlier time must not arrive after a later one
		}
		if err := s.set(ctx, g); err != nil && ctx.Err() == nil {
			s.log.Warn("the clock of a resumed guest cannot be set", "domain", d.Name, "error", err)
		}
	}()
}

// set waits for [clockDelay] and a free turn, and then sets the clock, unless the host's settings forbid that.
func (s clockSetter) set(ctx context.Context, g clocked) error {
	if !wait.Sleep(ctx, clockDelay) {
		return nil
	}
	if settings, _ := os.ReadFile(s.files.path(SettingsFile)); !setsClocks(string(settings)) { // the file is optional
		return nil
	}
	s.turns <- struct{}{}
	defer func() { <-s.turns }()
	return setClock(ctx, g)
}
