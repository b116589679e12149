package overview

import (
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func TestWarningsOfAGuest(t *testing.T) {
	at := func(host string, troubles ...api.GuestTrouble) api.GuestReport {
		return api.GuestReport{Domain: "my web", Host: host, Troubles: troubles}
	}
	for name, c := range map[condition.Name]struct {
		guest    api.GuestStatus
		says     string
		replaced bool // it also shows at a replaced primary
	}{
		condition.GuestRunsTwice:       {api.GuestStatus{Twice: []api.GuestReport{at("a"), at("b")}}, "keep the one at b, run `virsh destroy 'my web'` at host a", true},
		condition.GuestPaused:          {api.GuestStatus{Reports: []api.GuestReport{at("a", api.GuestTrouble{Condition: "guest_paused", Detail: "vda"})}}, ": vda", true},
		condition.GuestUnprotected:     {api.GuestStatus{Left: api.Undefined}, "guest start vms/web", false},
		condition.GuestDiskUnprotected: {api.GuestStatus{Unprotected: "vdb"}, "vdb", false},
		condition.GuestUnwatched:       {api.GuestStatus{Unwatched: true}, "tidemark-guest-watch", false},
	} {
		for _, s := range []api.Status{{Role: events.Master}, {Role: events.Slave}, {Role: events.Master, Replaced: &api.Replacement{}}} {
			s.Name, s.Guest = "vms/web", c.guest
			all := RowOfStatus(api.ReportedStatus{Status: s}).Warnings()
			shown := slices.ContainsFunc(all, func(w Warning) bool {
				return w.Condition == name && strings.Contains(w.Message.String()+w.Do.String(), c.says)
			})
			if shown != (s.Replaced == nil || c.replaced) {
				t.Errorf("%s as %v: %+v", name, s.Role, all)
			}
		}
	}
}
