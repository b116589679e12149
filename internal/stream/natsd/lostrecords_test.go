package natsd

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/stream/natsd/jsfile"
)

// stopped is a member of three that starts, with logs of the groups a and b that end at these entries.
func stopped(name string, a, b uint64, changes ...func(*report)) report {
	r := report{Node: name, Logs: jsfile.LogEnds{jsfile.MetaGroup: {Term: 1, Index: 1}, "a": {Term: 1, Index: a}, "b": {Term: 1, Index: b}}, data: "/data"}
	r.storeStatus = storeStatus{Withheld: true, Unproven: true, stampRecord: stampRecord{Stamp: 100}}
	for _, other := range []string{"n1", "n2", "n3"} {
		if other != name {
			r.Members = append(r.Members, jsfile.PeerID(other))
		}
	}
	for _, change := range changes {
		change(&r)
	}
	return r
}

func tornIn(groups ...string) func(*report) { return func(r *report) { r.Torn = groups } }

func TestDecideOnLostRecords(t *testing.T) {
	broken := func(r *report) { r.Damage = "a file" }
	votes := func(r *report) { r.Withheld = false }
	leads := func(r *report) { r.Withheld, r.Leader, r.Peers = false, true, map[string]string{"x": "", "y": ""} }
	empty := func(r *report) {
		r.Logs, r.storeStatus = jsfile.LogEnds{}, storeStatus{Empty: true, stampRecord: stampRecord{Stamp: 300}}
	}
	olderFolder := func(r *report) { r.External = 200 }
	aims := func(index uint64) func(*report) {
		return func(r *report) { r.goals = jsfile.LogEnds{"a": {Term: 1, Index: index}} }
	}
	restoring := func(r *report) { r.Restored = map[string]stamp{"n1": 100} }
	emptyA := func(r *report) { r.Logs["a"] = jsfile.LogEnd{} }
	lacksA := func(r *report) { delete(r.Logs, "a") }
	for name, c := range map[string]struct {
		all    roll // the first one decides
		step   step
		advice string
	}{
		"torn, alone":                       {roll{stopped("n1", 5, 5, tornIn("a"))}, withhold, "empty --data"},
		"torn, a node is away":              {roll{stopped("n1", 5, 5, tornIn("a")), stopped("n2", 5, 5)}, withhold, "empty --data"},
		"torn, one other is ahead":          {roll{stopped("n1", 5, 5, tornIn("a")), stopped("n2", 4, 5), stopped("n3", 6, 5)}, withhold, ""},
		"torn, in another log":              {roll{stopped("n1", 5, 5, tornIn("b")), stopped("n2", 4, 5), stopped("n3", 6, 5)}, vote, ""},
		"torn, no other is ahead":           {roll{stopped("n1", 5, 5, tornIn("a")), stopped("n2", 4, 5), stopped("n3", 5, 5)}, vote, ""},
		"torn, both others are ahead":       {roll{stopped("n1", 5, 5, tornIn("a")), stopped("n2", 6, 5), stopped("n3", 6, 5)}, vote, ""},
		"torn, they go on writing":          {roll{stopped("n1", 5, 5, tornIn("a"), aims(6)), stopped("n2", 7, 5, votes), stopped("n3", 9, 5, leads)}, vote, ""},
		"torn, the lost node is replaced":   {roll{stopped("n1", 5, 5, tornIn("a")), stopped("n2", 6, 5), stopped("n3", 0, 0, empty)}, vote, ""},
		"torn, another is damaged":          {roll{stopped("n1", 5, 5, tornIn("a")), stopped("n2", 6, 5), stopped("n3", 6, 5, broken)}, vote, ""},
		"torn, another is older":            {roll{stopped("n1", 5, 5, tornIn("a")), stopped("n2", 6, 5), stopped("n3", 1, 1, olderFolder)}, vote, ""},
		"older, another is torn":            {roll{stopped("n3", 1, 1, olderFolder), stopped("n1", 5, 5, tornIn("a")), stopped("n2", 6, 5)}, withhold, ""},
		"its stream was deleted":            {roll{stopped("n1", 0, 5, tornIn("a"), lacksA), stopped("n2", 0, 5, lacksA)}, vote, ""},
		"its log was deleted":               {roll{stopped("n1", 0, 5, tornIn("a"), lacksA), stopped("n2", 4, 5)}, withhold, "empty --data"},
		"damaged, a node is away":           {roll{stopped("n1", 6, 5, broken), stopped("n2", 4, 5, votes)}, withhold, "cluster rescue --data /data"},
		"damaged, the other has as much":    {roll{stopped("n1", 6, 5, broken), stopped("n2", 6, 5, votes)}, withhold, "empty --data"},
		"damaged, one other lags":           {roll{stopped("n1", 6, 5, broken), stopped("n2", 4, 5, votes), stopped("n3", 6, 5, leads)}, withhold, ""},
		"damaged, it has caught up":         {roll{stopped("n1", 6, 5, broken), stopped("n2", 6, 5, votes), stopped("n3", 6, 5, leads)}, renew, ""},
		"damaged, replaced node, covered":   {roll{stopped("n1", 6, 5, broken), stopped("n2", 6, 5, votes), stopped("n3", 0, 0, empty)}, renew, ""},
		"damaged, replaced node, had more":  {roll{stopped("n1", 6, 5, broken), stopped("n2", 4, 5, votes), stopped("n3", 0, 0, empty)}, withhold, "cluster rescue"},
		"two are damaged, one has all":      {roll{stopped("n1", 6, 5, broken), stopped("n2", 4, 5, broken), stopped("n3", 6, 5)}, renew, ""},
		"two are damaged, and had more":     {roll{stopped("n1", 4, 5, broken), stopped("n2", 6, 5, broken), stopped("n3", 5, 5)}, restore, ""},
		"damaged, one has yet to get a log": {roll{stopped("n1", 6, 5, broken), stopped("n2", 6, 5, votes, emptyA), stopped("n3", 6, 5, leads)}, renew, ""},
		"torn, one has yet to get a log":    {roll{stopped("n1", 5, 5, tornIn("a")), stopped("n2", 6, 5, votes, emptyA), stopped("n3", 6, 5, leads)}, vote, ""},
		"restored, all answer":              {roll{stopped("n1", 6, 5, broken), stopped("n2", 6, 5, restoring), stopped("n3", 5, 5)}, vote, ""},
		"restored, one restarts":            {roll{stopped("n1", 6, 5, broken), stopped("n2", 6, 5, restoring)}, withhold, "start the nodes"},
	} {
		if d := c.all.decide(c.all[0]); d.step != c.step || !strings.Contains(d.advice, c.advice) || c.advice == "" && d.advice != "" {
			t.Errorf("%s: %+v", name, d)
		}
	}
}

// In a larger cluster the meta group has a majority, while a stream's group may have none.
func TestDecideOnLostRecordsAmongFive(t *testing.T) {
	node := func(name string, changes ...func(*report)) report {
		r := stopped(name, 5, 5, changes...)
		r.Members = nil
		for _, other := range []string{"n1", "n2", "n3", "n4", "n5"} {
			if other != name {
				r.Members = append(r.Members, jsfile.PeerID(other))
			}
		}
		return r
	}
	broken := func(r *report) { r.Damage = "a file" }
	ahead := func(r *report) { r.Logs["a"] = jsfile.LogEnd{Term: 1, Index: 6} }
	outside := func(r *report) { r.Withheld, r.Logs = false, jsfile.LogEnds{jsfile.MetaGroup: {Term: 1, Index: 1}} }
	n4, n5 := node("n4", outside), node("n5", outside, func(r *report) { r.Leader, r.Peers = true, map[string]string{"1": "", "2": "", "3": "", "4": ""} })
	if all := (roll{node("n1", broken, ahead), node("n2"), n4, n5}); all.decide(all[0]).step != withhold || all.decide(all[0]).advice == "" {
		t.Errorf("a replica is away: %+v", all.decide(all[0]))
	}
	if all := (roll{node("n1", tornIn("a")), node("n2", broken), node("n3", ahead), n4, n5}); all.decide(all[0]).step != vote {
		t.Errorf("another replica is damaged: %+v", all.decide(all[0]))
	}
	if all := (roll{node("n1", broken), node("n2", broken), node("n3"), n4, n5}); all.decide(all[0]).step != renew {
		t.Errorf("two replicas are damaged: %+v", all.decide(all[0]))
	}
}

// After a power cut, any logs may be torn, and any member may be ahead. A majority must always vote. If the logs of
// one member are torn, or those of one group, no two voters may both lack an entry that one of them may have had.
func TestPowerCutAlwaysLeavesASafeMajority(t *testing.T) {
	const bitsPerMember = 4 // for each of two groups: is it ahead, is it torn
	for bits := range 1 << (3 * bitsPerMember) {
		var all roll
		tornMembers, tornGroups := 0, map[string]bool{}
		for i, name := range []string{"n1", "n2", "n3"} {
			own := uint64(bits) >> (i * bitsPerMember)
			r := stopped(name, 5+own&1, 5+own>>1&1)
			for j, group := range []string{"a", "b"} {
				if own>>(2+j)&1 == 1 {
					r.Torn, tornGroups[group] = append(r.Torn, group), true
				}
			}
			all, tornMembers = append(all, r), tornMembers+min(len(r.Torn), 1)
		}
		voters := slices.DeleteFunc(slices.Clone(all), func(r report) bool { return all.decide(r).step != vote })
		if len(voters) < 2 {
			t.Fatalf("%d vote of %+v", len(voters), all)
		}
		for _, ahead := range all {
			others := slices.DeleteFunc(slices.Clone(voters), func(r report) bool { return r.Node == ahead.Node })
			for group := range tornGroups {
				mayHaveHad := slices.ContainsFunc(others, func(r report) bool { return slices.Contains(r.Torn, group) })
				if len(others) == 2 && all.leads(ahead, group) && mayHaveHad && (tornMembers == 1 || len(tornGroups) == 1) {
					t.Fatalf("the last entry of %s in %s can be outvoted: %+v", ahead.Node, group, all)
				}
			}
		}
	}
}

func TestRenewedStoreHasATermForEachStream(t *testing.T) {
	dir := t.TempDir()
	later := func(r *report) {
		r.Logs["a"], r.Logs["c"] = jsfile.LogEnd{Term: 7, Index: 1}, jsfile.LogEnd{Term: 2, Index: 1}
	}
	if err := seedTerms(dir, roll{stopped("n1", 5, 5), stopped("n2", 5, 5, later)}); err != nil {
		t.Fatal(err)
	}
	for group, term := range map[string]uint64{"a": 7, "b": 1, "c": 2} {
		if got := binary.LittleEndian.Uint64(must(os.ReadFile(filepath.Join(jsfile.RaftFolder(dir), group, "tav.idx")))(t)); got != term {
			t.Errorf("%s: term %d", group, got)
		}
	}
	if found, err := inspectStore(config(dir), false); err != nil || found.Any() { // it may be killed before the server runs
		t.Errorf("%+v, %v", found, err)
	}
}

func damagedIn(groups ...string) func(*report) {
	return func(r *report) { r.Damage, r.DamagedGroups = "a file", groups }
}

func TestDamagedGroupIsReplacedOnlyIfOthersHaveIt(t *testing.T) {
	self := stopped("n1", 6, 5, damagedIn("a"))
	for name, c := range map[string]struct {
		n2, n3 report
		want   bool
	}{
		"both others are whole": {stopped("n2", 5, 5, damagedIn("b")), stopped("n3", 4, 5), true},
		"the whole one has all": {stopped("n2", 6, 5, damagedIn("a")), stopped("n3", 6, 4), true},
		"the whole one lags":    {stopped("n2", 6, 5, damagedIn("a")), stopped("n3", 5, 5), false},
		"one is torn":           {stopped("n2", 5, 5, damagedIn("b")), stopped("n3", 5, 5, tornIn("a")), false},
		"one is older":          {stopped("n2", 5, 5), stopped("n3", 1, 1, func(r *report) { r.External = 200 }), false},
		"one has given it up":   {stopped("n2", 0, 5), stopped("n3", 5, 5), false},
	} {
		if got := (roll{self, c.n2, c.n3}).replaces(self, "a"); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestDamageThatStaysIsReported(t *testing.T) {
	cfg := config(t.TempDir())
	self := stopped(cfg.Name, 6, 5, damagedIn("a"))
	v := &voter{cfg: cfg, status: self.storeStatus, ends: self.Logs}
	if err := v.quarantineGroups(roll{self, stopped("n2", 6, 5, damagedIn("a")), stopped("n3", 5, 5)}); err != nil {
		t.Fatal(err)
	}
	v.status.LostRecords = jsfile.LostRecords{} // it votes now
	if n2 := stopped("n2", 6, 5, damagedIn("a")); (roll{v.report(), n2, stopped("n3", 5, 5)}).replaces(n2, "a") {
		t.Error("another member takes the damaged stream for whole, and gives up its own")
	}
	restarted := report{storeStatus: storeStatus{Quarantined: quarantinedStores(cfg.Dir)}}
	if found := (roll{restarted}).troubles(); len(found) != 1 || string(must(os.ReadFile(found[0].Unrepaired))(t)) != "a file\n" {
		t.Errorf("%+v", found)
	}
}
