package follow

import (
	"context"
	"net"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// A site that refuses is an error and one that is silent an outage; the primary counts before other peers.
func TestOutage(t *testing.T) {
	at := func(site string, err error) error {
		return SiteError{events.PeerAdded{Site: site, URL: "nats://" + site}, err}
	}
	dead, denied := fault.New(fault.Timeout, "%w", &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}), fault.New(fault.Denied, "no peer")
	for name, c := range map[string]struct {
		err     error
		unheard bool
		want    *api.Outage
	}{
		"all is well":                {nil, false, nil},
		"a frozen primary":           {nil, true, &api.Outage{Site: "east"}},
		"the link to the relay ends": {errLost, false, &api.Outage{Site: "relay"}},
		"a timeout of this site":     {context.DeadlineExceeded, false, nil},
		"mirroring is off":           {ErrMirroringOff, true, nil},
		"a dead primary":             {JoinSiteErrors([]error{at("alpha", dead), at("east", dead)}), false, &api.Outage{Site: "east", Cause: "nats://east: connection refused"}},
		"a frozen relay":             {JoinSiteErrors([]error{at("alpha", dead), at("relay", context.DeadlineExceeded)}), true, &api.Outage{Site: "relay", Cause: "nats://relay: no answer"}},
		"the primary refuses, and another peer is dead": {JoinSiteErrors([]error{at("alpha", dead), at("east", denied)}), true, nil},
	} {
		if got := outageOf(c.err, c.unheard, "east", "relay"); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

// A replica that its primary refuses does not change its state with each retry.
func TestRefusalIsShownDuringARetry(t *testing.T) {
	for _, state := range []State{Errored, Disconnected} {
		st := &Status{state: state}
		st.Enter(Stopped, SiteError{events.PeerAdded{Site: "east"}, fault.New(fault.Denied, "no peer")})
		for waited, want := range map[time.Duration]string{time.Second: string(state), time.Minute: overview.Stalled} {
			s := api.Status{State: string(st.retry.shown(st.state, st.retry.began.Add(waited))), Lag: api.Lag{SilentFor: 60}}
			if st.describeOutage(&primaryState{}, nil, &s); s.State != want {
				t.Errorf("%s into a retry: state %s, want %s", waited, s.State, want)
			}
		}
	}
}

func TestMirroringThatIsOffThereHasARemedy(t *testing.T) {
	for refusal, want := range map[error]bool{
		fault.New(fault.NotReady, "in any words").Because(fault.MirroringOff): true,
		fault.New(fault.NotReady, "mirroring of pool vms is disabled there"):  true, // from release 0.6.0
		fault.New(fault.NotReady, "it is being opened"):                       false,
	} {
		err := SiteError{Peer: events.PeerAdded{Site: "east", Pool: "vms"}, Err: refusal}
		if got := strings.Contains(err.Error(), "mirror enable vms"); got != want {
			t.Errorf("it says: %v", err)
		}
	}
}
