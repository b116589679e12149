package choice

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
)

const second = events.Instant(time.Second)

// made returns a backup whose history has left each tag at one of the positions, and ends at the last.
func made(site, history string, path ...string) repo.Listed {
	b := repo.Backup{Directory: "vms/db", Site: strings.TrimSuffix(site, "2"), Writer: "uuid-" + site + "/" + history}
	b.History, b.Images = history, []repo.Image{{Names: []string{"disk"}}}
	for _, text := range path {
		at, _ := events.ParsePosition(text)
		b.Claims = append(b.Claims, repo.Claim{Tag: at.Tag(), Chain: events.Chain(b.Position + 1), After: b.Position})
		b.Position = at
	}
	return repo.Listed{Backup: b, State: repo.Complete}
}

// released returns a backup of release 0.3.0, with its number in a series, or 0.
func released(site, position string, number uint64) repo.Listed {
	l := made(site, "h", position)
	if l.Ancestry = (repo.Ancestry{}); number > 0 {
		l.Scheduled = repo.Scheduled{Series: "h/daily", Number: number}
	}
	return l
}

func TestLatest(t *testing.T) {
	restored := func(site, from string) repo.Listed {
		l := made(site, "new", "1.2")
		l.RestoredFrom = from
		return l
	}
	drafts := made("north", "new", "1.2")
	drafts.Images[0].Names[0] = "disk.restoring-0123abcd"
	importing := made("east", "new", "1.2")
	importing.Images[0].Names[0] = "disk.importing"
	cloning := made("east", "new", "1.2")
	cloning.Images[0].Names[0] = "disk.cloning-0123abcd"
	type all = []repo.Listed
	east5, east9, west := made("east", "h", "1.5"), made("east", "h", "1.9"), made("west", "h", "1.7", "2.3")
	for name, c := range map[string]struct {
		all  all // in the order of their making, with the IDs #1, #2 and so on
		q    Query
		want string // the ID, or a part of the error
	}{
		"one series":            {all: all{east5, east9}, want: "#2"},
		"an old snapshot, late": {all: all{east9, east5}, want: "#1"},
		"a fail-over":           {all: all{east5, west}, want: "#2"},
		"and back":              {all: all{east5, west, made("east", "h", "1.7", "2.4", "3.1")}, want: "#3"},
		"a lagging replica":     {all: all{east9, made("west", "h", "1.5")}, want: "#1"},
		"one snapshot twice":    {all: all{east5, made("west", "h", "1.5")}, want: "#2"},
		"both went on":          {all: all{east5, east9, west}, want: "--from east (backup #2, at position 1.9) or --from west"},
		"and one is chosen":     {all{east5, east9, west}, Query{From: "east"}, "#2"},
		"and east has resynced": {all: all{east9, west, made("east", "h", "1.7", "2.4")}, want: "#3"},
		"one tag claimed twice": {all: all{west, made("north", "h", "1.6", "2.8")}, want: "--from west"},
		"unrelated sites":       {all: all{east5, made("west", "other", "1.9")}, want: "--from west"},
		"a name used again":     {all: all{east9, made("east", "new", "1.2")}, want: "#2"},
		"a restored site":       {all: all{east5, east9, restored("east2", "#2")}, want: "#3"},
		"from an earlier one":   {all: all{east5, east9, restored("east2", "#1")}, want: "--from uuid-east2"},
		"chosen by UUID":        {all{east5, east9, restored("east2", "#1")}, Query{From: "uuid-east"}, "#2"},
		"half a restore":        {all: all{east5, drafts}, want: "#1"},
		"half an import":        {all: all{east5, importing}, want: "#1"},
		"half a clone":          {all: all{east5, cloning}, want: "#1"},
		"a time from a list":    {all{east5, east9}, Query{Until: 101 * second}, "#1"},
		"too early":             {all{east5}, Query{Until: 100 * second}, "has no backup up to"},
		"0.3.0":                 {all: all{released("east", "1.5", 0), released("east", "2.1", 0)}, want: "#2"},
		"0.3.0, upgraded":       {all: all{released("east", "1.5", 1), west}, want: "#2"},
		"0.3.0, downgraded":     {all: all{east5, released("east", "2.1", 0)}, want: "#2"},
		"0.3.0, a fail-over":    {all: all{released("east", "1.5", 1), released("west", "2.1", 2)}, want: "#2"},
		"0.3.0, both went on":   {all: all{released("east", "1.9", 2), released("west", "2.1", 2), released("west", "2.5", 3)}, want: "--from"},
		"0.3.0, by hand":        {all: all{released("east", "1.5", 0), released("west", "2.1", 0)}, want: "--from"},
	} {
		ticks := []events.Instant{second, -second} // clocks that run backwards change nothing
		if c.q.Until != 0 || strings.HasPrefix(name, "0.3.0") {
			ticks = ticks[:1]
		}
		for _, tick := range ticks {
			listed := slices.Clone(c.all)
			for i := range listed {
				l := &listed[i]
				l.ID, l.Time = fmt.Sprint("#", i+1), 100*second+events.Instant(i+1)*tick+7
				if l.Started = l.Time; l.History != "" {
					l.Sequence = uint64(i + 1)
				}
			}
			b, err := Latest(listed, "vms/db", c.q)
			if b.ID != c.want && (c.want[0] == '#' || !strings.Contains(fmt.Sprint(err), c.want)) {
				t.Errorf("%s, with ticks of %d: %q, %v; want %s", name, tick, b.ID, err, c.want)
			}
		}
	}
}

func TestUnreadableBackupIsNotPassedOver(t *testing.T) {
	sound := made("east", "h", "1.5")
	sound.Time = 100 * second
	for _, c := range []struct {
		directory string
		at        events.Instant
		refused   bool
	}{{"vms/db", 101 * second, true}, {"vms/db", 90 * second, false}, {"vms/web", 101 * second, false}} {
		lost := repo.Listed{ID: repo.NewID(c.directory, c.at.Time()), Time: c.at, State: repo.Unreadable}
		if _, err := Latest([]repo.Listed{sound, lost}, "vms/db", Query{}); (fault.CodeOf(err) == fault.Corrupt) != c.refused {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func momentOf(l repo.Listed, id string, sequence uint64) repo.Listed {
	l.ID, l.Sequence, l.Continuous.Base = id, sequence, "base"
	return l
}

// A segment whose answer was lost is stored twice. Only the moment that is chosen first is opened.
func TestChoiceIgnoresTheOrderOfTheListing(t *testing.T) {
	a, b := momentOf(made("east", "h", "1.5"), "a", 1), momentOf(made("east", "h", "1.5"), "b", 1)
	choose := Query{}.Chooser(nil).Choose
	if one, other := choose([]repo.Listed{a, b}), choose([]repo.Listed{b, a}); one != other || one == "" {
		t.Errorf("%q, and then %q", one, other)
	}
	if a.Continuous.Base = "later"; choose([]repo.Listed{b, a}) != "a" {
		t.Error("the base from before a repair is preferred")
	}
}

// A backup numbers itself after the whole backups that are left, and does not read segments.
func TestSequenceOfAMomentCountsOnlyInItsDirectory(t *testing.T) {
	base, moment := momentOf(made("east", "h", "1.5"), "base", 1), momentOf(made("east", "h", "1.7", "2.3"), "moment", 4)
	for want, whole := range map[string]repo.Listed{"whole": made("east", "new", "1.2"), "moment": made("east", "h", "1.9")} {
		whole.ID, whole.Sequence, whole.Started = "whole", 2, second
		if b, err := Latest([]repo.Listed{base, moment, whole}, "vms/db", Query{}); b.ID != want {
			t.Errorf("%q, %v; want %s", b.ID, err, want)
		}
	}
}
