package client_test

import (
	"strings"
	"testing"

	"tidemark/client"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// loss is a power loss that takes back some steps, and what is left after the recovery.
type loss struct {
	name       string
	safe, lost string // scripts
	lenient    bool
	// primary are the users that come within the window, as for [site.wantRecovered]. If some come late, those do so
	// one after the other, when the steps of meanwhile were taken.
	primary, meanwhile, late string
	then                     string // a script
	want                     string
}

func runLosses(t *testing.T, losses []loss) {
	t.Helper()
	t.Parallel()
	for _, l := range losses {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			window := brief
			if strings.Contains(l.primary, " ") {
				window = endless
			}
			s := newSite(t, window)
			s.configure(api.ClientSetRequest{Lenient: &l.lenient})
			if strings.HasPrefix(l.lost, "w ") {
				s.join("w", client.Config{Writeback: true})
			}
			s.play("a join; b join;" + l.safe)
			point := s.point()
			s.play(l.lost)
			s.losePower(point)
			s.wantRecovered(l.primary)
			s.awaitWindowsEnd()
			s.play(l.meanwhile)
			for name := range strings.FieldsSeq(l.late) {
				s.wantRecovered(name)
			}
			s.play(l.then)
			s.want(l.want)
		})
	}
}

func TestNothingIsLostWhenAllClientsComeBack(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t)
	runLosses(t, []loss{
		{name: "nothing to replay", safe: "a create n; a write n 0 a", primary: "a b", then: "a write n 1 b", want: "n:ab"},
		{
			name: "images of their own", safe: "a create n; a write n 0 a",
			lost:    "a write n 1 b; b create m; b write m 0 c; a write n 2 d; a discard n 0; b write m 7 e",
			primary: "a b", then: "a read m 7 e; b read n 2 d; a write n 3 f; b write m 1 g", want: "m:cg.....e n:.bdf",
		},
		{
			name: "writes that take turns at one object", safe: "a share n; c join",
			lost:    "a write n 0 a; b write n 0 b; c write n 1 c; a write n 1 d; b write n 2 e; a write n 2 f",
			primary: "a b c", want: "n:bdf",
		},
		{
			name: "a name that is used again", safe: "a create old",
			lost:    "a create n 1; b rename n m; a create n 2; b link n l; a remove m; b remove old; a rename n old; b resize l 3",
			primary: "a b", want: "l+old/3",
		},
		{
			name: "an image that changes hands", safe: "a create n",
			lost:    "a write n 0 a; a close n; b write n 0 b; b write n 1 b; b close n; a write n 1 c",
			primary: "a b", then: "a write n 2 d", want: "n:bcd",
		},
		{
			name: "snapshots between the writes of another", safe: "a create n",
			lost:    "a write n 0 a; b snapshot n one; a write n 0 b; b snapshot n two; a write n 1 c; b read n@one 0 a",
			primary: "a b", then: "b read n@one 0 a", want: "n:bc n@one:a n@two:b",
		},
		{
			name: "an image that shrinks and grows", safe: "a create n; a write n 7 a; a close n",
			lost:    "b resize n 1; a write n 0 b; a close n; b resize n 5; a write n 9 c",
			primary: "a b", want: "n/5:b........c",
		},
		{
			name: "a read of what another replays", safe: "a create n; b view n",
			lost: "a write n 0 a; b read n 0 a; a write n 0 b", primary: "a b", then: "b read n 0 b", want: "n:b",
		},
	})
}

// In all of these b never comes back.
func TestWritesAreReplayedWhereTheirObjectsHaveTheVersionsThatTheyHad(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t)
	const shared = "a share n; a open n; b open n"
	runLosses(t, []loss{
		{name: "before the gap", safe: shared, lost: "a write n 0 a; b write n 0 b", primary: "a", want: "n:a"},
		{
			name: "other objects behind the gap", safe: shared, lost: "a write n 0 a; b write n 2 b; a write n 1 c; a write n 4 d",
			primary: "a", then: "a write n 2 e", want: "n:ace.d",
		},
		{
			name: "another image behind the gap", safe: "a create n; b create m", lost: "a write n 0 a; b write m 0 b; a write n 1 c",
			primary: "a", want: "m n:ac",
		},
		{
			name: "the same object, though other bytes", safe: shared, lost: "a write n 0 a; b write n 1 b; a write n 0 c",
			primary: "a!", want: "n.conflict:c n:a",
		},
		{
			name: "what follows a refusal is still tried", safe: shared + "; a create m",
			lost:    "b write n 0 b; a write n 0 a; a write n 2 c; a write n 1 d; a write m 0 e; a create l",
			primary: "a!", then: "a write m 1 f", want: "l m:ef n.conflict:ad n:..c",
		},
		{name: "a discard on top of the gap", safe: shared + "; a write n 0 a", lost: "b write n 1 b; a discard n 0", primary: "a!", want: "n.conflict n:a"},
		{name: "an image that is lost", lost: "b create n 2; a write n 1 a", primary: "a!", want: "n.conflict/2:.a"},
		{name: "beyond the size that is left", safe: "a create n 1", lost: "b resize n 2; a write n 0 a; a write n 2 b", primary: "a!", want: "n.conflict/2:..b n/1:a"},
		{name: "an image that got another name in the gap", safe: "a create n", lost: "b rename n m; a write m 0 a", primary: "a", want: "n:a"},
	})
}

// In all of these b never comes back.
func TestOperationsAreReplayedWhereTheirNamesHaveTheVersionsThatTheyHad(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t)
	runLosses(t, []loss{
		{name: "create after a lost removal", lost: "a create n; b remove n; a create n 2", primary: "a!", want: "n"},
		{name: "create after a lost rename", lost: "a create n; b rename n m; a create n 2", primary: "a!", want: "n"},
		{name: "create where the name was absent both times", lost: "a create n; a remove n; b create n; b remove n; a create n 2", primary: "a", want: "n/2"},
		{name: "create where a lost image was renamed away", lost: "a create n; a remove n; b create n; b rename n m; a create n 2", primary: "a", want: "n/2"},
		{name: "create where it has renamed one away", lost: "a create n; a rename n m; b create n; b remove n; a create n 2", primary: "a", want: "m n/2"},
		{name: "create after its own removal", safe: "a create n", lost: "b create m; a remove n; a create n 2", primary: "a", want: "n/2"},
		{name: "rename of an image that was replaced", lost: "a create n; b remove n; b create n 2; a rename n m", primary: "a!", want: "n"},
		{name: "rename of a lost image", lost: "a create n; a rename n m; b create n 2; a rename n l", primary: "a!", want: "m"},
		{name: "rename back", lost: "a create n; b rename n m; a rename m n", primary: "a!", want: "n"},
		{name: "rename after a lost one there and back", lost: "a create n; b rename n m; b rename m n; a rename n l", primary: "a!", want: "n"},
		{name: "rename to a name whose removal is lost", lost: "a create n; a create m 2; b remove m; a rename n m", primary: "a!", want: "m/2 n"},
		{name: "rename to a name that was absent both times", lost: "a create n; b create m; b remove m; a rename n m", primary: "a", want: "m"},
		{name: "removal of a lost image", lost: "a create n; a remove n; b create n; a remove n", primary: "a!"},
		{name: "removal of an image that was replaced", lost: "a create m; a rename m n; b remove n; b create n 2; a remove n", primary: "a!", want: "n"},
		{name: "removal by a lost name", lost: "a create m; b rename m n; a remove n", primary: "a!", want: "m"},
		{name: "removal of a name that is the last one now", safe: "a create n", lost: "b link n m; a remove n", primary: "a!", want: "n"},
		{name: "link to a lost image", lost: "a create n; a rename n m; b create n; a link n l", primary: "a!", want: "m"},
		{name: "link after a lost resize", safe: "a create n", lost: "b resize n 5; a link n l", primary: "a!", want: "n"},
		{name: "resize after a lost link", safe: "a create n", lost: "b link n l; a resize n 5", primary: "a!", want: "n"},
		{name: "snapshot after a lost resize", safe: "a create n", lost: "b resize n 5; a snapshot n s", primary: "a!", want: "n"},
		{name: "what follows a refusal is still tried", lost: "b create n; a remove n; a create m", primary: "a!", then: "a create l", want: "l m"},
		{
			name: "others' names in the same directory", safe: "a create x; a create y",
			lost:    "a create k; b create l; a create m; b remove x; a remove y; b create n; a create o",
			primary: "a", then: "a create p", want: "k m o p x",
		},
	})
}

// In all of these b never comes back.
func TestReadsAreValidatedObjectByObject(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t)
	const two = "a create n; a create m; b write n 0 a; a view n; a open m"
	runLosses(t, []loss{
		{name: "a lost version", safe: two, lost: "b write n 2 b; a read n 2 b; a write m 0 c", primary: "a!", then: "a write m 1 d", want: "m:cd n:a"},
		{name: "a lost version, leniently", lenient: true, safe: two, lost: "b write n 2 b; a read n 2 b", primary: "a", then: "a read n 2 .", want: "m n:a"},
		{name: "other bytes of a lost version", safe: two, lost: "b write n 1 b; a read n 0 a", primary: "a!", want: "m n:a"},
		{name: "another object", safe: two, lost: "b write n 2 b; a read n 0 a; a write m 0 c", primary: "a", then: "a read n 2 .", want: "m:c n:a"},
		{name: "before it was written", safe: two, lost: "a read n 0 a; b write n 0 b; a write m 0 c", primary: "a", want: "m:c n:a"},
		{name: "an image that it has closed since", safe: two, lost: "b write n 2 b; a read n 2 b; a close n", primary: "a", want: "m n:a"},
		{name: "its own writes", safe: "a share n; b open n", lost: "b write n 2 b; a write n 0 a; a read n 0 a; a write n 0 c", primary: "a", want: "n:c"},
		{
			name: "leniency does not cover writes", lenient: true, safe: "a share n", lost: "b write n 0 b; a write n 0 a",
			primary: "a!", want: "n n.conflict:a",
		},
	})
}

func TestLateClientRecoversLate(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t)
	const shared = "a share n; a open n; b open n"
	runLosses(t, []loss{
		{
			name: "images of their own", safe: "a create n; b create m", lost: "a write n 0 a; b write m 0 b; b write m 1 c; a write n 1 d",
			primary: "a", meanwhile: "a write n 2 e", late: "b", then: "b write m 0 f", want: "m:fc n:ade",
		},
		{name: "everybody", safe: shared, lost: "a write n 0 a; b write n 0 b", meanwhile: "c create m", late: "a b", want: "m n:b"},
		{name: "everybody, in another order", safe: shared, lost: "a write n 0 a; b write n 0 b", late: "b! a", want: "n.conflict:b n:a"},
		{name: "objects that nobody has touched", safe: shared, lost: "b write n 0 b", primary: "a", meanwhile: "a write n 2 a", late: "b", want: "n:b.a"},
		{
			name: "an object that was written meanwhile", safe: shared, lost: "b write n 0 b; b write n 2 c",
			primary: "a", meanwhile: "a write n 1 a", late: "b!", want: "n.conflict:b n:.ac",
		},
		{
			name: "who depended on it stays evicted", safe: shared, lost: "a write n 0 a; b write n 0 b; a write n 1 c",
			primary: "a!", late: "b", want: "n.conflict:.c n:b",
		},
		{
			name: "an image that had another writer meanwhile", safe: "a create n", lost: "b write n 0 b",
			primary: "a", meanwhile: "a write n 2 a; a close n", late: "b!", want: "n.conflict:b n:..a",
		},
		{
			name: "an image that was removed meanwhile", safe: "a create n", lost: "b write n 0 b",
			primary: "a", meanwhile: "a remove n", late: "b!", want: "n.conflict:b",
		},
		{
			name: "a snapshot that was taken meanwhile stays as it is", safe: "b create n; b write n 0 a", lost: "b write n 0 b",
			primary: "a", meanwhile: "a snapshot n s", late: "b", want: "n:b n@s:a",
		},
		{
			name: "a removal of an image that was written meanwhile", safe: "a create n", lost: "b remove n",
			primary: "a", meanwhile: "a write n 0 a; a close n", late: "b!", want: "n:a",
		},
		{
			name: "a shrinking of an image that was written meanwhile", safe: "a create n", lost: "b resize n 1",
			primary: "a", meanwhile: "a write n 7 a; a close n", late: "b!", want: "n:.......a",
		},
		{
			name: "a snapshot of an image that was written meanwhile", safe: "a create n", lost: "b snapshot n s",
			primary: "a", meanwhile: "a write n 0 a", late: "b!", want: "n:a",
		},
		{
			name: "a lease that was asked for and not given", safe: "a share n; a open n", lost: "w write n 0 w; w flush n",
			primary: "a", meanwhile: "a write n 2 a", late: "w", want: "n:w.a",
		},
		{name: "an opening changes no version", safe: "a create n", lost: "b open n; b close n; a rename n m", primary: "a", late: "b", want: "m"},
		{name: "a client whose joining is lost", lost: "c create n; c write n 0 c", primary: "a b", late: "c", then: "c write n 1 d", want: "n:cd"},
	})
}

func TestLateCreationsWhoseNumbersWereGivenOutGetOthers(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t)
	runLosses(t, []loss{
		{
			name: "passed over by the others' replays", lost: "a create k; b create n; b write n 0 b; a create l; a write l 0 a",
			primary: "a", late: "b", then: "b write n 1 c", want: "k l:a n:bc",
		},
		{
			name: "given to images that are open", lost: "b create n; b create m; b write n 0 a; b write m 0 b",
			primary: "a", meanwhile: "a create k; a write k 0 k", late: "b", then: "b write n 1 c; b write m 1 d; a write k 1 l; b close n; b write m 2 e",
			want: "k:kl m:bde n:ac",
		},
		{
			name:    "with all that was done to them",
			lost:    "b create n 1; b resize n 2; b rename n m; b link m l; b write m 3 a; b snapshot m s; b write m 3 b; b create x; b remove x",
			primary: "a", meanwhile: "a create j; a create k", late: "b", want: "j k l+m/2:...b m@s/2:...a",
		},
		{
			name: "and the other image is used afterwards", lost: "b create n; b write n 0 a",
			primary: "a", meanwhile: "a create k", late: "b", then: "b write k 0 k; b write n 1 b; b rename k l", want: "l:k n:ab",
		},
		{
			name: "unless the name is taken too", lost: "b create n; b write n 0 b; b rename n m",
			primary: "a", meanwhile: "a create n; a write n 1 a; a close n", late: "b!", want: "n.conflict:b n:.a",
		},
		{
			name: "but not those of others, which are refused", lost: "a create n; b write n 0 b; b resize n 5",
			meanwhile: "c create k", late: "b! a", want: "k n n.conflict:b",
		},
		{
			name: "passed over by another late one", lost: "a create n; b create m; a write n 0 a; b write m 0 b; a create l; a write l 0 c",
			late: "b a", want: "l:c m:b n:a",
		},
		{
			name: "given to a conflict image in the same replay", safe: "a share x; b open x", lost: "a write x 0 a; b write x 0 b; b create n; b write n 0 c",
			primary: "b!", then: "b write n 1 d", want: "n:cd x x.conflict:b",
		},
	})
}

func TestOrphansStayWhileTheyAreOpen(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t)
	const orphan = "b create n; b write n 0 a; b remove n"
	runLosses(t, []loss{
		{name: "through a recovery", safe: orphan, lost: "b write n 1 b", primary: "a b", then: "b read n 1 b", want: "n.orphan:ab"},
		{name: "while their client is away", safe: orphan, lost: "b write n 1 b", primary: "a", then: "a create n", want: "n n.orphan:a"},
		{name: "until a late client closes them", safe: orphan, lost: "b write n 1 b", primary: "a", late: "b", then: "b read n 1 b; b close n"},
		{name: "when their closing is replayed late", safe: orphan, lost: "b write n 1 b; b close n", primary: "a", late: "b"},
		{name: "when their removal is replayed", safe: "b create n; b open n", lost: "b remove n; b write n 0 a; a create n", primary: "a b", want: "n n.orphan:a"},
		{name: "when their whole life is replayed", lost: orphan + "; b write n 1 b; b close n; a create n", primary: "a b", want: "n"},
		{name: "under another number", lost: orphan, primary: "a", meanwhile: "a create m", late: "b", then: "b read n 0 a; b close n", want: "m"},
	})
}

// A schedule or a backup always has a snapshot of the directory, and would keep the orphan for ever.
func TestSnapshotOfTheDirectoryLeavesOrphansOut(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create m; a create n; a open n; a remove n")
	ask(s, api.SnapCreate, api.SnapRequest{Snapshot: "s"})
	s.play("a close n")
	s.await("the orphan is removed", func() bool { return len(ask(s, api.ImageList, api.Nothing{})) == 1 })
	s.want("m m@s")
}

func TestSnapshotThatIsLostOrHasAnotherNumberCostsItsReaderNothingElse(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, brief)
	s.play("a create n; a write n 0 a; b create m")
	point := s.point()
	s.play("b snapshot m lost; a view m@lost; a snapshot n s; a view n@s; a write n 0 b")
	s.losePower(point)
	s.wantRecovered("a")
	s.wantRefused("a read m@lost 0 .", "version_mismatch", "must be reopened")
	s.wantRefused("a read n@s 0 a", "version_mismatch", "must be reopened")
	s.play("a close n@s; a read n@s 0 a; a write n 1 c")
	s.want("m n:bc n@s:a")
}

func TestReplayEndsARightThatItHadFoundEnded(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a; b join")
	point := s.point()
	ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
	s.play("b write n 1 b")
	s.losePower(point)
	s.back("a")
	s.wantRecovered("b")
	s.wantRefused("a write n 2 c", "version_mismatch")
	s.want("n:ab")
}

func TestLateReplayDoesNotTakeAnImageFromItsWriter(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, brief)
	s.play("b create n; b write n 0 b; a join")
	point := s.point()
	s.play("b close n; a write n 2 a")
	s.losePower(point)
	s.awaitWindowsEnd()
	s.wantRecovered("a!")
	s.wantRecovered("b")
	s.want("n.conflict:..a n:b")
}

func TestRefusalEvictsFromAnImageThatWasOpenedAgain(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, brief)
	s.play("a create n; b join")
	point := s.point()
	s.play("b write n 0 b; b close n; a write n 0 a; a close n; a write n 1 c")
	s.losePower(point)
	s.wantRecovered("a!")
	s.wantRefused("a write n 2 d", "version_mismatch")
	s.want("n n.conflict:ac")
}

func TestWhatFollowedAnEvictionIsReplayed(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	for name, lost := range map[string]string{"opening": "a write n 0 a; a create m", "operation": "a create m; a write n 0 a"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brief)
			s.play("a create n")
			ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
			s.wantRecovered("a!")
			point := s.point()
			s.play(lost)
			s.losePower(point)
			s.wantRecovered("a")
			s.want("m n:a")
		})
	}
}
