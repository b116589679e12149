package grants_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func publicKey(t *testing.T) string {
	t.Helper()
	key, err := keys.New()
	if err != nil {
		t.Fatal(err)
	}
	return key.Public()
}

func admit(t *testing.T, v *grants.Invited, role, name string) *events.KeyInvited {
	t.Helper()
	f, err := v.Invite(api.InviteRequest{Role: role, Name: name, Key: publicKey(t)}, 7)
	if err != nil {
		t.Fatal(err)
	}
	v.Evolve(f)
	return f
}

func revocation(f *events.KeyInvited) *events.KeyRevoked {
	return &events.KeyRevoked{Name: f.Name, Key: f.Key}
}

func TestDefaultNamesAreNeverReused(t *testing.T) {
	var v grants.Invited
	first := admit(t, &v, "gateway", "")
	admit(t, &v, "monitor", "gateway-2")
	v.Evolve(revocation(first))
	admit(t, &v, "gateway", "")
	admit(t, &v, "driver", "")
	var names []string
	for _, k := range v.List() {
		names = append(names, k.Name+" "+k.Role)
	}
	if diff := cmp.Diff([]string{"driver-1 driver", "gateway-2 monitor", "gateway-3 gateway"}, names); diff != "" || first.Name != "gateway-1" {
		t.Errorf("the first is %s; %s", first.Name, diff)
	}
	admit(t, &v, "gateway", first.Name) // on request it is
}

func TestRefusedInvitationsAndRevocations(t *testing.T) {
	var v grants.Invited
	live, gone, fresh := admit(t, &v, "operator", "ann"), admit(t, &v, "gateway", "hv1"), publicKey(t)
	v.Evolve(revocation(gone))
	for request, want := range map[api.InviteRequest]fault.Code{
		{Role: "node", Key: fresh}:                                   fault.Usage,
		{Role: "gateway", Name: "a b", Key: fresh}:                   fault.Usage,
		{Role: "gateway", Name: "-a", Key: fresh}:                    fault.Usage,
		{Role: "gateway", Name: "a\n", Key: fresh}:                   fault.Usage,
		{Role: "gateway", Name: strings.Repeat("a", 65), Key: fresh}: fault.Usage,
		{Role: "gateway", Key: "UABC"}:                               fault.Usage,
		{Role: "gateway", Name: "ann", Key: fresh}:                   fault.Exists,
		{Role: "gateway", Name: "gateway", Key: fresh}:               fault.Exists,
		{Role: "gateway", Key: live.Key}:                             fault.Exists,
		{Role: "gateway", Key: gone.Key}:                             fault.Exists,
	} {
		if _, err := v.Invite(request, 0); fault.CodeOf(err) != want {
			t.Errorf("%+v: %v, want %s", request, err, want)
		}
	}
	for request, want := range map[api.RevokeRequest]fault.Code{
		{Name: "ann", Sender: fresh}: "", {Name: "ann", Sender: live.Key}: fault.Denied, {Name: "operator"}: fault.Denied,
		{Name: "hv1"}: fault.NotFound, {Name: "hv2"}: fault.NotFound, {}: fault.Usage,
	} {
		if _, err := v.Revocable(request); fault.CodeOf(err) != want {
			t.Errorf("%+v: %v, want %s", request, err, want)
		}
	}
}

func TestInvitedKeysAreBounded(t *testing.T) {
	t.Parallel()
	var v grants.Invited
	var last *events.KeyInvited
	for range grants.InvitedKeysMax {
		key := publicKey(t)
		last = &events.KeyInvited{Name: key, Role: "gateway", Key: key}
		v.Evolve(last)
	}
	if _, err := v.Invite(api.InviteRequest{Role: "gateway", Key: publicKey(t)}, 0); fault.CodeOf(err) != fault.Busy {
		t.Errorf("beyond the limit: %v", err)
	}
	v.Evolve(revocation(last))
	admit(t, &v, "gateway", "")
}

func TestInvitedKeysAreUsersUntilRevoked(t *testing.T) {
	u := grants.NewPeerUsers("east")
	admitted := func(want ...grants.User) {
		t.Helper()
		got, _ := u.Users(0)
		if !slices.EqualFunc(got, want, func(a, b grants.User) bool {
			return a.Key == b.Key && slices.Equal(a.Publish, b.Publish) && slices.Equal(a.Subscribe, b.Subscribe)
		}) {
			t.Errorf("admitted: %+v\nwant: %+v", got, want)
		}
	}
	first := &events.KeyInvited{Name: "hv1", Role: "gateway", Key: publicKey(t)}
	u.Evolve(first)
	u.Evolve(&events.KeyInvited{Name: "later", Role: "auditor", Key: publicKey(t)})
	u.Evolve(&events.KeyInvited{Name: "broken", Role: "operator", Key: "U}"})
	admitted(grants.Gateway("east").User(first.Key))

	u.Evolve(&events.PoolCreated{Pool: "vms"})
	u.Evolve(&events.PeerAdded{Pool: "vms", Peer: "w", Key: first.Key, Direction: events.ReceiveAndSend})
	admitted(grants.Gateway("east").User(first.Key))
	u.Evolve(&events.PeerRemoved{Pool: "vms", Peer: "w"})

	// The revocation of the first key was lost with a damaged message.
	second := &events.KeyInvited{Name: "hv1", Role: "monitor", Key: publicKey(t)}
	u.Evolve(second)
	admitted(grants.Monitor("east").User(second.Key))
	u.Evolve(revocation(second))
	u.Evolve(second)
	admitted()
}
