package admin

import (
	"reflect"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestChoosePoint(t *testing.T) {
	t.Parallel()
	old, resynced := api.VaultID{Node: "a", Number: 1}, api.VaultID{Node: "a", Number: 2}
	points := []api.RetainedPoint{
		{VaultID: old, Position: 5, Mark: "early", PrimaryTime: 10},
		{VaultID: old, Position: 10, Time: 100, PrimaryTime: 50},
		{VaultID: old, Position: 20, Time: 200, Mark: "night"},
		{VaultID: old, Position: 30, Time: 300, Mark: "twice"},
		{VaultID: resynced, Position: 20, Mark: "night"},
		{VaultID: resynced, Position: 40, Time: 400, Mark: "twice", PrimaryTime: 150},
		{VaultID: resynced, Position: 45, Time: 450, Restoring: true},
	}
	const history, refused = -1, -2
	for name, c := range map[string]struct {
		at       api.PointInTime
		mirrored events.Position
		role     events.Role
		want     int
	}{
		"a time":                             {at: api.PointInTime{Time: 299}, want: 2},
		"a time that the primary has forged": {at: api.PointInTime{Time: 200}, mirrored: 40, want: 2},
		"after the last point":               {at: api.PointInTime{Time: 500}, mirrored: 50, want: 5},
		"after a promotion":                  {at: api.PointInTime{Time: 500}, mirrored: 50, role: events.Master, want: history},
		"before a promotion":                 {at: api.PointInTime{Time: 250}, mirrored: 50, role: events.Master, want: 2},
		"idle until the first point":         {at: api.PointInTime{Time: 60}, want: 1},
		"before the retention":               {at: api.PointInTime{Time: 40}, mirrored: 7, want: history},
		"forged before the retention":        {at: api.PointInTime{Time: 40}, mirrored: 40, want: 1},
		"during a restore":                   {at: api.PointInTime{Time: 450}, want: 5},
		"the position of that":               {at: api.PointInTime{Position: 45}, want: 6},
		"a position":                         {at: api.PointInTime{Position: 30}, mirrored: 30, want: 3},
		"another position":                   {at: api.PointInTime{Position: 31}, mirrored: 31, want: history},
		"a mark from before the retention":   {at: api.PointInTime{Mark: "early"}, want: 0},
		"a mark that a resync brings again":  {at: api.PointInTime{Mark: "night"}, mirrored: 20, want: 2},
		"a mark that was set twice":          {at: api.PointInTime{Mark: "twice"}, want: refused},
		"a mark that was just set again":     {at: api.PointInTime{Mark: "night"}, mirrored: 50, want: refused},
		"another mark":                       {at: api.PointInTime{Mark: "new"}, mirrored: 50, want: history},
	} {
		got, err := choosePoint(points, c.at, c.mirrored, c.role)
		if (err != nil) != (c.want == refused) || c.want < 0 && got != nil || c.want >= 0 && !reflect.DeepEqual(got, &points[c.want]) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func TestTimeOfData(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		point       api.RetainedPoint
		asked, want events.Instant
	}{
		"made in a pause":                  {api.RetainedPoint{PrimaryTime: 10, CompleteUntil: 20, Time: 90}, 100, 20},
		"the primary's clock is ahead":     {api.RetainedPoint{PrimaryTime: 500, CompleteUntil: 20, Time: 90}, 100, 20},
		"idle until after the time":        {api.RetainedPoint{PrimaryTime: 10, CompleteUntil: 200, Time: 10}, 100, 100},
		"by its position":                  {api.RetainedPoint{PrimaryTime: 10, CompleteUntil: 20, Time: 90}, 0, 20},
		"of an earlier release":            {api.RetainedPoint{PrimaryTime: 10, Time: 90}, 100, 10},
		"a mark that is older than vaults": {api.RetainedPoint{PrimaryTime: 10}, 0, 10},
	} {
		if got := timeOfData(c.point, c.asked); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}
