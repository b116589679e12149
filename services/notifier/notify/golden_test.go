package notify

import (
	"errors"
	"flag"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

var update = flag.Bool("update", false, "write testdata/messages.txt anew")

// example is the site east of the KVM guide. It runs the guests web and db, and west has their replicas.
type example struct {
	overview.Survey
	web, db api.ReportedStatus
	// mapped is web as policy has it. A name makes it count, and unhosted takes its host's report away.
	mapped   api.Directory
	unhosted bool
	failure  error
}

func newExample(now time.Time) *example {
	guest := func(name string) (s api.ReportedStatus) {
		s.ID, s.Name, s.Node, s.Role, s.State, s.Primary = events.DirectoryID(name), "vms/"+name, "east", events.Master, "ready", "east"
		s.Contents, s.Mirrored = &api.Contents{Images: 1}, true
		s.Replicas = []api.Replica{{Site: "west", State: api.ReplicaFollowing}}
		s.Guest.GuestHolder = api.GuestHolder{UUID: "7f3c1a52-9be0-4c11-8d5e-0a6b2c9e4d10", Domain: name, Host: "east"}
		s.Guest.Reports = []api.GuestReport{{GuestHolder: s.Guest.GuestHolder, RunningSeconds: 3600}}
		return s
	}
	e := &example{web: guest("web"), db: guest("db")}
	e.At, e.Map = now, overview.Map{
		Site:  api.Site{Name: "east", Instances: []api.Instance{{Node: "east", Service: events.ServiceJournal}}},
		Pools: []api.Pool{{Pool: "vms", Directories: 2, Peers: 1}},
		Peers: []overview.PoolPeer{{Pool: "vms", Site: "west", URL: "tls://west.example.org:4222"}},
	}
	e.mapped = api.Directory{ID: e.web.ID, Pool: "vms", Name: e.web.Name, Node: "east", State: overview.Mapped}
	return e
}

func (e *example) assess() overview.Assessment {
	db := api.Directory{ID: e.db.ID, Pool: "vms", Name: e.db.Name, Node: "east", State: overview.Mapped, Role: e.db.Role}
	e.mapped.Role = e.web.Role
	e.Map.Directories = []api.Directory{db, e.mapped}
	e.Reports.Statuses = map[events.DirectoryID]api.ReportedStatus{e.db.ID: e.db}
	if !e.unhosted {
		e.Reports.Statuses[e.web.ID] = e.web
	}
	e.Rows = e.Reports.Rows(e.Map.Directories)
	return overview.Assess(e.At, e.Survey, e.failure)
}

func (e *example) both(change func(*api.ReportedStatus)) {
	change(&e.web)
	change(&e.db)
}

// atWest makes a guest one of west, with its replica at east.
func atWest(s *api.ReportedStatus) {
	s.Role, s.State, s.Primary, s.Replication = events.Slave, overview.Replaying, "west", api.Replication{}
	s.Guest.Host, s.Guest.Reports[0].Host = "west", "west"
}

func (e *example) trouble(c condition.Name, runs bool, detail string) {
	r := &e.web.Guest.Reports[0]
	r.Troubles = []api.GuestTrouble{{Condition: string(c), Detail: prose.Plain(detail)}}
	if !runs {
		r.RunningSeconds = 0
	}
}

func (e *example) peerIsAway() {
	reach := api.Reach{State: api.Unreachable, Error: "connection refused"}
	e.Details.Contacts.Peers = []api.Contact{{Site: "west", URL: e.Map.Peers[0].URL, Reach: reach}}
}

func (e *example) ago(d time.Duration) events.Instant { return events.InstantOf(e.At.Add(-d)) }

type examples map[condition.Name]func(*example)

func siteExamples() examples {
	const gib = 1 << 30
	fault := func(kind api.NATSFaultKind, of, cause string) func(*example) {
		return func(e *example) {
			e.Reports.NATSFaults = []overview.NodeFault{{Kind: kind, Of: of, Cause: cause, Node: "east"}}
		}
	}
	receiver := func(r api.Receiver) func(*example) {
		return func(e *example) {
			e.Details.Receivers = []api.NodeReceivers{{Node: "east", Receivers: []api.Receiver{r}}}
		}
	}
	certificate := func(reason string, refused bool) func(*example) {
		return func(e *example) {
			e.Details.Certificates = []api.Certificate{{Node: "east", Listener: "nats", Reason: reason, Refused: refused}}
		}
	}
	return examples{
		condition.QuorumLost:      func(e *example) { e.Map.Site.NoQuorum = true },
		condition.MonitoringBlind: func(e *example) { e.failure = errors.New("the policy service does not answer") },
		condition.GuestbookDamaged: func(e *example) {
			e.Details.Access = []api.AccessReport{{Node: "east", Damaged: "/var/lib/tidemark/east.guests is damaged"}}
		},
		condition.GateDown: func(e *example) {
			e.Details.Access = []api.AccessReport{{Node: "east", NeedGates: []string{"n1"}}}
		},
		condition.SiteRestored: func(e *example) {
			e.Details.Access = []api.AccessReport{{Node: "east", Restored: true, Changes: make([]api.AccessChange, 2)}}
		},
		condition.StoreDamaged: func(e *example) {
			e.Details.Damaged = []api.DamagedBlocks{{Node: "east", Folders: []string{"/var/lib/tidemark/east/nats/damaged"}}}
		},
		condition.LimitReached:       func(e *example) { e.Details.Log = api.LogInfoReply{Connections: 900, ConnectionsMax: 1000} },
		condition.NotListening:       func(e *example) { e.Details.Log.NotListening = "east.example.org: no such host" },
		condition.CertificateRefused: certificate("it has expired", true),
		condition.CertificateExpires: certificate("it expires in 6 days", false),
		condition.NodeSilent: func(e *example) {
			e.Map.Site.Silent = []api.Instance{{Node: "east2", Service: events.ServiceJournal, Since: e.ago(time.Minute)}}
		},
		condition.LinkBroken:      fault(api.LinkBroken, "east2-east3", "the link between nodes east2 and east3 is broken"),
		condition.ServerNotVoting: func(e *example) { e.Details.Troubles = []api.ServerTrouble{{Node: "east2", Stuck: 2}} },
		condition.DiskFull: func(e *example) {
			e.both(func(s *api.ReportedStatus) {
				s.State, s.FullDisk = "full", "the disk of /var/lib/tidemark/east is full"
			})
		},
		condition.ControlStreamFull: func(e *example) {
			e.Map.Site.FullStreams = []api.FullStream{{Stream: "DIRECTORIES", Bytes: 60 << 20, MaxBytes: 64 << 20, Code: "not_ready", Reason: "no notifier runs"}}
		},
		condition.DiskFilling: func(e *example) {
			e.Reports.Disks = map[string]api.Disk{"east": {TotalBytes: 500 * gib, FreeBytes: 20 * gib, ReserveBytes: gib, Growth: 1 << 20, FullIn: 19000, Observed: 7200}}
		},
		condition.TimeoutsDiffer: func(e *example) {
			e.Map.Site.Instances = append(e.Map.Site.Instances, api.Instance{Node: "east2", FailureTimeout: events.FailureTimeout(10 * time.Second)})
		},
		condition.DeadLetters: func(e *example) {
			e.Map.Webhooks = []api.Webhook{{Host: "hooks.example.org", Configured: true, Dead: 3}}
		},
		condition.NotifyFailing:    receiver(api.Receiver{Name: "smtp mail.example.org", Error: "connection refused"}),
		condition.HeartbeatFailing: receiver(api.Receiver{Name: "heartbeat checks.example.org", Heartbeat: true, Error: "404 Not Found"}),
		condition.ServerNotSyncing: fault(api.ServerUnsynced, "n1", "its sync_interval is 2m"),
		condition.StreamUnsafe:     fault(api.StreamUnsafe, "POOLS", "it has 1 replica, and needs 3"),
		condition.ServerSilent:     fault(api.ServerSilent, "n2", "connection refused"),
	}
}

func directoryExamples() examples {
	nightly := func(b api.LastBackup) func(*example) {
		b.Repo, b.Schedule, b.ID, b.Diagnosis = "offsite", "nightly", "20270102T020000Z", new(hints.Diagnosis)
		return func(e *example) { e.both(func(s *api.ReportedStatus) { s.Backups = []api.LastBackup{b} }) }
	}
	return examples{
		condition.DirectoryNotServed: func(e *example) { e.web.State, e.web.Error = overview.Errored, "sync meta.db: input/output error" },
		condition.ImageQuarantined: func(e *example) {
			atWest(&e.web)
			e.web.Quarantined = []api.Quarantine{{Image: "vda", From: 2<<32 | 812, Cause: "input/output error"}}
		},
		condition.ImageUnreadable: func(e *example) {
			e.web.Unreadable = []api.Unreadable{{Image: "vda", Offset: 1 << 20, Length: 4096, Cause: "its checksum is wrong"}}
		},
		condition.VerifyMismatch: func(e *example) { atWest(&e.web); e.web.Mismatches = 2 },
		condition.CopiesDiffer: func(e *example) {
			last := &api.ScrubResult{Copies: []api.ScrubbedCopy{{Differing: []string{"vda at 1048576 (4KiB)"}}}}
			last.DifferingBlocks = 1
			e.web.Scrub = &api.ScrubStatus{Last: last}
		},
		condition.WritesStranded: func(e *example) {
			e.Reports.Diverged = []api.DivergedCopy{{Name: "vms/web", Node: "east2", Common: 2<<32 | 812, Images: []string{"vda.conflict-east2"}}}
		},
		condition.DirectoryStalled: func(e *example) { e.unhosted, e.mapped.State = true, overview.Stalled },
		condition.DirectoryError:   func(e *example) { e.web.Error = "two copies follow under the name west.west" },
		condition.CopyFaulty:       func(e *example) { e.web.DiskFailing = "its disk has had 40 read errors" },
		condition.DirectoryMoving:  func(e *example) { e.web.State = "replaying" },
		condition.JobPaused: func(e *example) {
			e.web.Jobs = []api.Job{{Name: "vms/web/vda", Type: events.JobCommit, State: events.JobIsPaused, Error: "no space left on device"}}
		},
		condition.JournalNearlyFull: func(e *example) { e.web.Bytes, e.web.BytesLimit, e.web.Replicas[0].Seconds = 15<<30, 16<<30, 7200 },
		condition.HistoryNearlyFull: func(e *example) { e.web.Retained = &api.RetainedHistory{NearlyFull: true} },
		condition.StrayFiles:        func(e *example) { e.web.StrayFiles = []string{"layers/2f"} },
		condition.FilesLost: func(e *example) {
			e.web.LostFiles = []api.LostFiles{{Folder: "/var/lib/tidemark/east/directories", Count: 1, Files: []string{"meta.db"}}}
		},
		condition.ChecksumsLost: func(e *example) { e.web.LostChecksums = []string{"layers/2f.sums"} },
		condition.ScrubOverdue:  func(e *example) { e.web.Scrub = &api.ScrubStatus{Overdue: true} },
		condition.SnapshotOverdue: func(e *example) {
			e.web.Schedules = []api.Schedule{{Name: "hourly", Snapshots: 9, AgeSeconds: 7500, Overdue: true, Error: "image vda has reached its limit of snapshots"}}
		},
		condition.SnapshotUnfrozen: func(e *example) {
			e.web.Schedules = []api.Schedule{{Name: "hourly", Unfrozen: "the guest's agent does not answer"}}
		},
		condition.BackupOverdue: nightly(api.LastBackup{AgeSeconds: 180000, Overdue: true, Error: "repository offsite: connection refused"}),
		condition.BackupLagging: nightly(api.LastBackup{Continuous: &api.ContinuousBackup{
			ID: "20270104T030000Z", AgeSeconds: 600, Late: true, Error: "repository offsite: connection refused",
		}}),
		condition.BackupIncomplete: nightly(api.LastBackup{OmittedAbsent: []string{"vdb"}}),
		condition.BackupDamaged: func(e *example) {
			e.Reports.Repositories = []api.RepoHealth{{Repo: "offsite", Damaged: 2, Newest: "20270102T020000Z"}}
		},
	}
}

func splitOf(e *example) *api.Split {
	side := func(site string, d time.Duration) api.SplitSide {
		return api.SplitSide{Site: site, Primary: true, UsersKnown: true, Entries: 900, Bytes: 12 << 20, Writes: api.Period{From: e.ago(time.Hour), Until: e.ago(d)}}
	}
	s := &api.Split{Peer: "west", Common: 2<<32 | 812, CommonExact: true, CommonTime: e.ago(time.Hour), Ours: side("east", 0), Theirs: side("west", 0)}
	s.Ours.Users, s.Theirs.Users, s.Why = []string{"gateway east"}, []string{"gateway west"}, "guests may use both sites"
	keep := func(site, other string) api.SplitChoice {
		step := hints.Place{Site: other}.Step("mirror", "resync", "--from", site, "--keep", site, "--keep-refused", "vms/web")
		return api.SplitChoice{Keep: site, Steps: hints.Line{step}}
	}
	s.SetChoices(keep("west", "east"), keep("east", "west"))
	return s
}

func mirrorExamples() examples {
	replicas := func(state api.ReplicaState, lag api.Lag) func(*example) {
		return func(e *example) {
			e.both(func(s *api.ReportedStatus) { s.Replicas = []api.Replica{{Site: "west", State: state, Lag: lag}} })
		}
	}
	synchronous := func(state api.SynchronyState) func(*example) {
		return func(e *example) {
			e.web.Synchronous = &api.Synchrony{State: state, Since: e.ago(time.Minute), Why: "site west does not confirm them"}
			e.web.Replicas[0].Seconds = 60
		}
	}
	return examples{
		condition.SplitBrain: func(e *example) { e.web.Split = splitOf(e) },
		condition.PrimaryReplaced: func(e *example) {
			e.both(func(s *api.ReportedStatus) {
				s.State, s.Replaced = api.StateReplaced, &api.Replacement{Site: "east", By: "west"}
				s.Guest.Reports[0].Host = "west"
			})
		},
		condition.ReplicaUnheard: func(e *example) { replicas(api.ReplicaSilent, api.Lag{SilentFor: 150})(e); e.peerIsAway() },
		condition.ReplicaStalled: func(e *example) {
			e.both(func(s *api.ReportedStatus) {
				atWest(s)
				s.State, s.Outage, s.Guest.Reports = overview.Stalled, &api.Outage{Site: "west", Since: e.ago(150 * time.Second)}, nil
				s.Lag = api.Lag{Seconds: 150, SilentFor: 150}
			})
		},
		condition.ReplicaDisconnected: replicas(api.ReplicaDisconnected, api.Lag{Seconds: 3 * 3600}),
		condition.RetentionStalled: func(e *example) {
			atWest(&e.web)
			e.web.Retention = &api.Retention{Active: true, Error: "the disk has no space for more"}
		},
		condition.PeerUnreachable:     (*example).peerIsAway,
		condition.SynchronousWaiting:  synchronous(api.Waiting),
		condition.SynchronousDegraded: synchronous(api.Degraded),
		condition.CopySyncing:         replicas(api.ReplicaSyncing, api.Lag{}),
		condition.ReplicaLagging:      replicas(api.ReplicaLagging, api.Lag{Seconds: 240, Entries: 9000, Bytes: 600 << 20}),
		condition.ReplicaMissing:      func(e *example) { e.web.Replicas = nil },
		condition.PrimaryMissing:      func(e *example) { atWest(&e.web); e.web.Demoted, e.web.Guest.Reports = true, nil },
		condition.ReplicaEnded: func(e *example) {
			atWest(&e.web)
			e.web.State, e.web.Ended, e.web.Guest.Reports = overview.Stopped, &events.DirectoryEnd{Site: "west"}, nil
		},
		condition.MirroringEnded: func(e *example) {
			e.Details.Contacts.Ended = []api.EndedPeer{{Pool: "vms", Site: "west", At: e.ago(time.Minute)}}
			e.both(func(s *api.ReportedStatus) { s.Replication = api.Replication{} })
		},
	}
}

func guestExamples() examples {
	const gateway events.ClientID = 3
	conflict := func(client string) func(*example) {
		return func(e *example) {
			e.web.Conflicts = []api.ConflictImage{{Image: "vda.conflict-3", Of: "vda", Client: client}}
		}
	}
	trouble := func(c condition.Name, runs bool, detail string) func(*example) {
		return func(e *example) { e.trouble(c, runs, detail) }
	}
	return examples{
		condition.WritesLost: func(e *example) { e.web.Losses = []api.Loss{{Image: "vda", Client: gateway, Name: "east"}} },
		condition.DiskRefused: func(e *example) {
			e.web.RefusedDisks = []api.RefusedDisk{{Client: gateway, Name: "east", Image: "vda", RenamedTo: "old"}}
		},
		condition.ClientEvicted: func(e *example) {
			e.web.Evictions = []api.Eviction{{Image: "vda", Client: gateway, Name: "east", Reason: "an operator evicted it"}}
		},
		condition.ClientAwaited: func(e *example) {
			open := []api.OpenImage{{Image: "vda", Mode: events.Caching.String()}}
			e.web.AbsentClients = []api.KnownClient{{ID: gateway, Name: "east", State: api.ClientDelayed, SecondsAway: 360, Open: open}}
			e.web.Guest.Reports = nil
		},
		condition.WritesRefused: conflict(api.SoftMasterPrefix + "east2"),
		condition.ConflictImage: conflict("3 (east)"),
		condition.ClientRefused: func(e *example) {
			e.web.RefusedClients = []api.KnownClient{{ID: gateway, Name: "east", RefusedSites: []api.RefusedSite{{URL: e.Map.Peers[0].URL}}}}
		},
		condition.DrillFailed: func(e *example) {
			e.Map.Site.Drills = []api.PlanDrills{{Plan: "vms", Last: &events.DrillResult{Guests: 2, Up: 1, Detail: "vms/db: its agent does not answer"}}}
		},
		condition.DrillOverdue: func(e *example) {
			e.Map.Site.Drills = []api.PlanDrills{{Plan: "vms", AgeSeconds: 4 * 86400, OverdueAfterSeconds: 3 * 86400}}
		},
		condition.GuestDiskUnprotected: func(e *example) { e.web.Guest.Unprotected = "vdb" },
		condition.GuestRunsTwice: func(e *example) {
			there := e.web.Guest.Reports[0]
			there.Host = "west"
			e.web.Guest.Twice, e.web.Split = append(e.web.Guest.Reports, there), splitOf(e)
		},
		condition.GuestUnprotected:      func(e *example) { e.web.Guest.Left, e.web.Guest.Reports = api.Redefined, nil },
		condition.GuestUnwatched:        func(e *example) { e.web.Guest.Unwatched, e.web.Guest.Reports = true, nil },
		condition.GuestNotResumed:       trouble(condition.GuestNotResumed, false, "its disk vda has lost writes"),
		condition.GuestNotStarted:       trouble(condition.GuestNotStarted, false, "it needs a new generation ID"),
		condition.GuestReloadUnfinished: trouble(condition.GuestReloadUnfinished, false, ""),
		condition.GuestLeftOff:          trouble(condition.GuestLeftOff, false, ""),
		condition.GuestMoveUnfinished:   trouble(condition.GuestMoveUnfinished, false, ""),
		condition.GuestApart:            trouble(condition.GuestApart, true, ""),
		condition.GuestPausesAgain:      trouble(condition.GuestPausesAgain, false, "vms/web/vda cannot be read"),
		condition.GuestIOErrors:         trouble(condition.GuestIOErrors, true, "vda"),
		condition.GuestPaused:           trouble(condition.GuestPaused, false, ""),
		condition.GuestAwaitsSite:       trouble(condition.GuestAwaitsSite, false, "its gateway does not answer"),
		condition.GuestAwaitsPeers:      trouble(condition.GuestAwaitsPeers, false, ""),
		condition.GuestUnclaimed:        trouble(condition.GuestUnclaimed, true, "vda"),
	}
}

// messageOf returns the message that an assessment would send.
func messageOf(a overview.Assessment) string {
	v := new(view)
	v.observe(a, nil)
	o := origin{site: "east", node: "east", sites: a.Survey.Map.Peers, hasGuests: true}
	m := o.compose(record{}.withFindings(v), v)
	return m.Title + "\n\n" + m.Body + "\n"
}

func TestWhatAMessageSaysOfGuests(t *testing.T) {
	formerHost := api.GuestReport{Domain: "web", Host: "west", Stopped: true}
	for want, change := range map[string]func(*example){
		"Running: not known here.": func(e *example) { e.web.Guest.Unwatched, e.web.Guest.Reports = true, []api.GuestReport{formerHost} },
		"Running: yes, at host east.": func(e *example) {
			e.web.Unreadable = []api.Unreadable{{Image: "vda", NotInImage: true, Snapshots: []string{"noon"}}}
		},
		"Running: no, no site serves their disks.": func(e *example) { atWest(&e.web); e.web.Demoted = true },
		"Running: web: no, paused at host east; db: yes, at host east.": func(e *example) {
			e.trouble(condition.GuestPaused, false, "")
			siteExamples()[condition.DiskFilling](e)
		},
	} {
		e := newExample(time.Now())
		change(e)
		if got := messageOf(e.assess()); !strings.Contains(got, "\n"+want+"\n") {
			t.Errorf("want %q in:\n%s", want, got)
		}
	}
}

func TestEachSiteGetsItsOwnCommandLine(t *testing.T) {
	r := hints.Remedy{Steps: hints.Line{hints.Here("mirror", "promote", "vms/a"), hints.Place{Site: "west"}.Step("mirror", "resync", "vms/a")}}
	got := origin{site: "east"}.commandLines("keep it", r)
	want := []string{
		"keep it (at site east):", "  tidemark --only-at east mirror promote vms/a",
		"If that has worked (at site west):", "  tidemark --only-at west mirror resync vms/a",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

func TestTheMessageOfEachCondition(t *testing.T) {
	// What the first lines of a message must not have: a position, an ID, or the name of a condition.
	jargon := regexp.MustCompile(`\b\d+\.\d+\b|\w_\w|[0-9a-f]{16}`)
	groups := []examples{siteExamples(), directoryExamples(), mirrorExamples(), guestExamples()}
	now := time.Date(2027, 1, 4, 3, 10, 0, 0, time.UTC)
	var all strings.Builder
	for _, c := range condition.All() {
		if c.Rank == condition.Noted || c.From == condition.Scrapes {
			continue
		}
		i := slices.IndexFunc(groups, func(g examples) bool { return g[c.Name] != nil })
		explained := explanation(overview.Cause{Condition: c.Name})
		if i < 0 || explained == "" {
			t.Errorf("%s needs an example and a wording", c.Name)
			continue
		}
		e := newExample(now)
		groups[i][c.Name](e)
		message := messageOf(e.assess())
		first, _, _ := strings.Cut(message, "What to do: ")
		first, _, _ = strings.Cut(first, "Cause: ")
		if !strings.Contains(first, explained) || jargon.MatchString(first) {
			t.Errorf("%s begins with:\n%s", c.Name, first)
		}
		all.WriteString("==== " + string(c.Name) + "\n" + message + "\n")
	}
	for _, kind := range []api.HindranceKind{api.HindrancePaused, api.HindranceCapped, api.HindranceMirroringOff, api.HindranceDiskFull} {
		e := newExample(now)
		e.both(func(s *api.ReportedStatus) {
			s.Replicas = []api.Replica{{Site: "west", State: api.ReplicaLagging, Seconds: 240}}
			s.Hindrances = []api.KnownHindrance{{Site: "west", Kind: kind, Bandwidth: 1 << 20, Age: 2}}
		})
		all.WriteString("==== at_west_" + string(kind) + "\n" + messageOf(e.assess()) + "\n")
	}
	const golden = "testdata/messages.txt"
	if *update {
		if err := os.WriteFile(golden, []byte(all.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(golden); err != nil || string(want) != all.String() {
		t.Errorf("%s is out of date: run this test with -update, and read the difference (%v)", golden, err)
	}
}
