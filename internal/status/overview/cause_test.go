package overview

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// twenty surveys site east with the healthy primaries vms/prod/0 to 9 and vms/test/10 to 19, after a change to each.
func twenty(change func(i int, s *api.Status)) Survey {
	s := Survey{At: time.Unix(1e6, 0), Map: Map{
		Site:  api.Site{Instances: []api.Instance{{Node: "n1"}}},
		Pools: []api.Pool{{Pool: "vms", Directories: 20}}, Peers: []PoolPeer{{"vms", api.Peer{Site: "west"}}},
	}}
	for i := range 20 {
		status := api.Status{Name: fmt.Sprint("vms/", []string{"prod/", "test/"}[i/10], i), Role: events.Master, State: primaryReady, Node: "n1"}
		change(i, &status)
		d := api.Directory{Name: status.Name, Pool: "vms", Role: status.Role, State: Mapped, Node: "n1"}
		s.Map.Directories, s.Rows = append(s.Map.Directories, d), append(s.Rows, RowOf(d, &status))
	}
	return s
}

// wantCommands demands one cause for each command, and that no warning is lost.
func wantCommands(t *testing.T, s Survey, want ...string) {
	t.Helper()
	causes, held := s.Causes(s.Warnings()), 0
	for _, c := range causes {
		held += len(c.Warnings) + len(c.Consequences)
	}
	got := lists.Map(causes, func(c Cause) string { return strings.TrimPrefix(c.Command.String(), "tidemark ") })
	if !slices.Equal(got, want) || held != len(s.Warnings()) {
		t.Errorf("%q with %d of %d warnings, want %q", got, held, len(s.Warnings()), want)
	}
}

func TestCommandWidensOnlyWhereItIsRight(t *testing.T) {
	const degrade = " --when-away degrade"
	waiting := func(which func(i int) bool) Survey {
		return twenty(func(i int, s *api.Status) {
			if which(i) {
				s.Synchronous = &api.Synchrony{State: api.Waiting}
			}
		})
	}
	all, tree := waiting(func(int) bool { return true }), waiting(func(i int) bool { return i < 10 })
	wantCommands(t, all, "mirror set vms/..."+degrade)
	wantCommands(t, tree, "mirror set vms/prod/..."+degrade)
	wantCommands(t, waiting(func(i int) bool { return i <= 10 }), "mirror set vms/prod/..."+degrade+" && tidemark mirror set vms/test/10"+degrade)
	wantCommands(t, waiting(func(i int) bool { return i > 0 }), "status --all")
	all.Map.Directories, tree.Map.Directories = nil, nil
	wantCommands(t, all, "mirror set vms/..."+degrade)
	wantCommands(t, tree, "status --all")
}

func TestFailoverSparesTheReplicasOfALiveSite(t *testing.T) {
	for role, scope := range map[events.Role]string{events.Master: "vms --force --dry-run", events.Slave: "vms/prod/... --force --dry-run && tidemark failover vms/test/10 --force --dry-run"} {
		wantCommands(t, twenty(func(i int, s *api.Status) {
			if s.Role = role; i <= 10 {
				s.Role, s.State, s.Primary, s.Outage = events.Slave, Stalled, "west", &api.Outage{Site: "west"}
			}
		}), "failover "+scope)
	}
}

func TestConsequencesJoinTheirCause(t *testing.T) {
	split := func(below int) Survey {
		return twenty(func(i int, s *api.Status) {
			s.Schedules = []api.Schedule{{Name: "h", Overdue: true}}
			if i < below {
				s.Split = &api.Split{Peer: "west", Keep: "west", Ours: api.SplitSide{Primary: true, Entries: uint64(i)}, Theirs: api.SplitSide{Site: "west", Primary: true, Promoted: 1}}
				s.Mirrored, s.AbsentClients = true, []api.KnownClient{{State: api.ClientStale}}
			}
		})
	}
	wantCommands(t, split(20), "failback vms")
	wantCommands(t, split(10), "failback vms/prod/...", "schedule list vms/test/...")

	alone := twenty(func(_ int, s *api.Status) { s.Mirrored, s.Synchronous = true, &api.Synchrony{State: api.Degraded} })
	wantCommands(t, alone, "--only-at west mirror add vms/...")
	alone.Details.Contacts.Peers = []api.Contact{{Site: "west", State: api.Unreachable}}
	wantCommands(t, alone, "mirror peer list vms")
}

func TestASyncDoesNotExplainTheLagOfOtherDirectories(t *testing.T) {
	wantCommands(t, twenty(func(i int, s *api.Status) {
		if s.Replicas = []api.Replica{{Site: "west", State: api.ReplicaLagging}}; i < 10 {
			s.Replicas[0].State = api.ReplicaSyncing
		}
	}), "mirror status vms/prod/...", "mirror status vms/test/...")
}

func TestBothSitesNameTheFailback(t *testing.T) {
	wantCommands(t, twenty(func(_ int, s *api.Status) {
		s.State, s.Replaced = Replaced, &api.Replacement{Site: "east", By: "west"}
	}), "failback vms")
	wantCommands(t, twenty(func(_ int, s *api.Status) {
		s.Mirrored, s.Replaces = true, &api.Replacement{Site: "west", By: "east", Sides: &api.Split{}}
	}), "--only-at west failback vms")
}

func TestReplacedPrimaryIsNoReplica(t *testing.T) {
	s := twenty(func(i int, s *api.Status) {
		if s.Replicas = []api.Replica{{Site: "west", State: api.ReplicaSilent}}; i < 10 {
			s.Replaced = &api.Replacement{Site: "east", By: "west"}
		} else {
			s.Replaces = &api.Replacement{Site: "west", By: "east", Sides: &api.Split{}}
		}
	})
	if got := s.Protection()[0].Replica; got.None != 20 {
		t.Errorf("%+v", got)
	}
}

func TestUnreachableSiteGetsNoCommand(t *testing.T) {
	s := twenty(func(_ int, s *api.Status) { s.Replicas = []api.Replica{{Site: "west", State: api.ReplicaSilent}} })
	wantCommands(t, s, "--only-at west status")
	s.Details.Contacts.Peers = []api.Contact{{Site: "west", State: api.Unreachable}}
	wantCommands(t, s, "mirror peer list vms")
}

func TestSplitBrainsInBothDirectionsStayApart(t *testing.T) {
	wantCommands(t, twenty(func(i int, s *api.Status) {
		keep := []string{"east", "west"}[i/10]
		s.Split = &api.Split{Peer: "west", Keep: keep}
		s.Split.SetChoices(keeping(keep, s.Name))
	}), "mirror resync --keep east vms/prod/...", "mirror resync --keep west vms/test/...")
}

func TestCauseOffersNoRemoval(t *testing.T) {
	wantCommands(t, twenty(func(_ int, s *api.Status) {
		s.Conflicts = []api.ConflictImage{{Image: "disk.conflict-1.0", Resync: true}}
	}), "image list --conflicts vms/...")
}

func TestProtectionGoesByWhatExists(t *testing.T) {
	var reported []api.ReportedStatus
	s := twenty(func(i int, s *api.Status) {
		s.Contents = &api.Contents{Images: 2, Snapshots: 2, LastSnapshot: events.InstantOf(time.Unix(1e6-int64(i)*60, 0))}
		s.Replicas = []api.Replica{{Seconds: 3}, {SilentFor: 99}}
		s.Backups = []api.LastBackup{{Schedule: "has made none"}}
		switch i {
		case 0:
			s.Contents.WithoutSnapshot, s.Replicas = 1, []api.Replica{{State: api.ReplicaSyncing}, {SameSite: true}}
		case 1: // a wrong clock has left the time unknown
			s.Contents.LastSnapshot = 0
		}
		reported = append(reported, api.ReportedStatus{Status: *s})
	})
	want := func(text string) {
		t.Helper()
		p := s.Protection()[0]
		if got := strings.Join([]string{p.CopiesText(), CoverageText(p.Replica), CoverageText(p.Snapshot), CoverageText(p.Backup)}, "|"); got != text {
			t.Errorf("%q, want %q", got, text)
		}
	}
	const whole = "|3s, 1 without|19m, 1 without, 1 unknown|none"
	want("1" + whole)
	s.Rows, s.Map.Directories = nil, nil
	want("unknown|unknown|unknown|unknown")
	s.Reports.addProtection(api.Report{Protection: ProtectionOf(reported[10:], s.At)})
	want("unknown|3s, 10 unknown|19m, 10 unknown|10 without, 10 unknown")
	s.Reports.addProtection(api.Report{Protection: ProtectionOf(reported[:10], s.At)})
	want("unknown" + whole)
}

func TestPartOfAReplicaIsNoProtection(t *testing.T) {
	s := twenty(func(i int, s *api.Status) {
		if s.Contents = (&api.Contents{Images: 1}); i < 10 {
			s.Replicas = []api.Replica{{State: api.ReplicaSilent, Copying: true}}
		} else {
			s.Role, s.State, s.Quarantined = events.Slave, Replaying, []api.Quarantine{{Image: "disk"}}
		}
	})
	if got := s.Protection()[0].Replica; got.None != 20 {
		t.Errorf("%+v", got)
	}
}

func TestResyncWidensOnlyIfTheTreeWouldDoIt(t *testing.T) {
	two := func(state, flags string, broken bool) Survey {
		return twenty(func(i int, s *api.Status) {
			if i < 2 {
				s.Role, s.State, s.Broken, s.Error = events.Slave, state, broken, prose.Sprintf("run `%s`", hints.Command(strings.Fields("mirror resync "+flags+s.Name)...))
			}
		})
	}
	wantCommands(t, two(Errored, "", true), "mirror resync vms/prod/...")
	wantCommands(t, two(Errored, "", false), "mirror resync vms/prod/0 && tidemark mirror resync vms/prod/1")
	wantCommands(t, two(Disconnected, "--from west ", false), "mirror resync --from west vms/prod/0 && tidemark mirror resync --from west vms/prod/1")
}

func TestLostSiteIsNoReplicaUntilTheFailback(t *testing.T) {
	for _, replicas := range [][]api.Replica{{{Site: "west", State: api.ReplicaAwaited}}, {{Site: "west", State: api.ReplicaSilent}}, nil} {
		s := twenty(func(i int, s *api.Status) {
			if s.Mirrored = true; i >= 10 { // the others were created during the outage
				s.Replicas, s.Replaces = replicas, &api.Replacement{Site: "west", By: "east"}
			}
		})
		wantCommands(t, s, "--only-at west failback vms/test/...")
		if got, all := s.Protection()[0].Replica, fmt.Sprint(s.Warnings()); got.Have > 0 || !strings.Contains(all, "until it is back") {
			t.Errorf("%+v: %s", got, all)
		}
	}
}

func TestContinuousBackupIsNoNewerThanItsReplica(t *testing.T) {
	for stated, want := range map[float64]float64{3605: 3605, 5: 3600} { // release 0.6.0 states the age without the lag
		row := Row{contents: &api.Contents{Images: 1}, Backups: []api.LastBackup{{Continuous: &api.ContinuousBackup{ID: "moment", AgeSeconds: stated}}}}
		row.Lag.Seconds = 3600
		if got := row.Protection(time.Now()).Backup; got.OldestSeconds != want {
			t.Errorf("%v s: %+v", stated, got)
		}
	}
}

func TestUnknownAgeOfAMomentIsNotZero(t *testing.T) {
	c := api.ContinuousBackup{ID: "moment", AgeUnknown: true}
	row := Row{contents: &api.Contents{Images: 1}, Backups: []api.LastBackup{{Continuous: &c}}}
	if got, text := row.Protection(time.Now()).Backup, MomentAgeText(c); got != (api.Coverage{Unknown: 1}) || !strings.HasPrefix(text, "unknown") {
		t.Errorf("%+v, %q", got, text)
	}
}

func TestCommandHidesNoCause(t *testing.T) {
	lost, conflict, fewer := twenty(func(int, *api.Status) {}), twenty(func(int, *api.Status) {}), twenty(func(int, *api.Status) {})
	lost.Rows[0].Losses = []api.Loss{{Image: "disk"}}
	conflict.Rows[0].Conflicts = []api.ConflictImage{{Image: "disk.conflict-1.2"}}
	fewer.Rows[0].Cluster = &api.Cluster{Nodes: []api.Member{{Node: "n2", State: api.MemberGone, Removed: true}}}
	for _, s := range []Survey{lost, conflict, fewer} {
		wantCommands(t, s, "status --all")
	}
}

func TestSharedSplitChoiceSparesOtherTrouble(t *testing.T) {
	for state, scope := range map[api.ReplicaState]string{api.ReplicaFollowing: "vms/...", api.ReplicaDisconnected: "vms/prod/... && tidemark mirror resync --keep west vms/test/10"} {
		s := twenty(func(i int, s *api.Status) {
			if s.Replicas = []api.Replica{{State: state}}; i <= 10 {
				s.Split = &api.Split{Ours: api.SplitSide{Site: "east"}, Theirs: api.SplitSide{Site: "west"}}
				choice := keeping("west", s.Name)
				choice.GivesUp, choice.Effect = "1s", "keeps west"
				s.Split.SetChoices(choice)
			}
		})
		all := lists.Map(s.Rows, func(r Row) Mirror { return r.Mirror })
		got := SplitsOf(all)[0].Choices(all).String()
		if want := "tidemark mirror resync --keep west " + scope + " # gives up 0B in 11 directories at east, 0 in use # keeps west"; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestCommandRunsWhereItCanWork(t *testing.T) {
	one := func(change func(*api.Status)) Survey {
		return twenty(func(i int, s *api.Status) {
			if s.Replicas = []api.Replica{{Site: "west", State: api.ReplicaFollowing}}; i == 0 {
				change(s)
			}
		})
	}
	wantCommands(t, one(func(s *api.Status) { s.Quarantined = []api.Quarantine{{Image: "disk"}} }), "--only-at west failover vms/prod/0 --dry-run")
	full := one(func(s *api.Status) { s.Followers = []api.Follower{{ID: "west.w1", FullDisk: "its disk is full"}} })
	wantCommands(t, full, "--only-at west df")
	full.Details.Contacts.Peers = []api.Contact{{Site: "west", State: api.Unreachable}}
	wantCommands(t, full, "mirror peer list vms", "--only-at west df")
	if got := full.Causes(full.Warnings())[1].Advice.String(); !strings.HasPrefix(got, "site west is not reached") {
		t.Error(got)
	}
}

func TestOnlyTheValuesOfAnErrorAreOffered(t *testing.T) {
	wantCommands(t, twenty(func(_ int, s *api.Status) {
		s.Role, s.State = events.Slave, Errored
		s.SetError(hints.Errorf("%w, so %s", errors.New("west says `tidemark mirror disable vms`"), hints.Here("mirror", "resume", s.Name)))
	}), "mirror resume vms/...")
}
