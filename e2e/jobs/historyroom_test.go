//go:build medium || long

package jobs_test

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// gauge returns the value of the first series of a metric, and whether there is one.
func gauge(t *testing.T, s *harness.Site, name string) (float64, bool) {
	t.Helper()
	_, page := harness.Get(t, "http://"+s.HTTP+"/metrics")
	_, rest, _ := strings.Cut(page, "\n"+name+"{")
	line, _, _ := strings.Cut(rest, "\n")
	value, err := strconv.ParseFloat(line[strings.LastIndex(line, " ")+1:], 64)
	return value, err == nil
}

// diskBytes returns what a site's data folder takes of its disk.
func diskBytes(s *harness.Site) (sum int64) {
	s.T.Helper()
	err := filepath.WalkDir(s.Data(), func(path string, _ fs.DirEntry, err error) error {
		var stat syscall.Stat_t
		if err == nil {
			err = syscall.Lstat(path, &stat)
		}
		if sum += stat.Blocks * 512; errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	if err != nil {
		s.T.Fatal(err)
	}
	return sum
}

// TestHistoryStaysWithinItsRoom writes more than a history has room for, which is more than the journal may hold. An
// alarm comes while all is still there, then the oldest moments go; a mark stays, and no write waits for room. Without
// the history the disk is free again.
func TestHistoryStaysWithinItsRoom(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir, image, piece, room, limit = "vms/prod", "vms/prod/a", 4 << 20, 192 << 20, 96 << 20
	s := harness.StartSite(t, "east", "--journal-max-bytes", strconv.Itoa(limit))
	s.CreateImage(image, strconv.Itoa(piece))
	s.Put(image, 0, harness.Filled(1, piece))
	s.Must("mark", dir, "first")
	marked := harness.CatalogueOf(s, dir)
	began := harness.Query[api.RetainedHistory](s, "history", "set", dir, "--keep", "1d", "--keep-bytes", strconv.Itoa(room)).Reaches.Position
	written, past := 0, api.RetainedHistory{} // its bytes include those of marks, which take none of the room
	writeUntil := func(what string, ok func() bool) {
		harness.AwaitEvery(t, harness.FastPoll, harness.WaitTimeout, what, func() error {
			if written > 4*room {
				t.Fatalf("%s: not after %d MiB: %+v", what, written>>20, past)
			}
			written += piece
			s.Put(image, 0, harness.Filled(byte(2+written/piece%200), piece))
			past = harness.Query[api.RetainedHistory](s, "history", dir)
			return harness.Unless(ok(), "%+v", past)
		})
	}
	writeUntil("four fifths of the room are taken", func() bool { return past.Bytes-past.MarkBytes >= room/5*4 })
	harness.Await(t, harness.WaitTimeout, "the alarm", func() error {
		return harness.Unless(len(s.Lifecycle("history_nearly_full")) > 0, "none at %+v", past)
	})
	s.Must("clone", dir, "--at", began.String(), "vms/oldest")
	s.DemandCatalogue("vms/oldest", marked)
	s.MustUnused("dir", "remove", "vms/oldest", "--force")

	writeUntil("the oldest moments go", func() bool { return written > room+limit && past.Reaches != nil && past.Reaches.Position > began })
	harness.Await(t, harness.WaitTimeout, "the history is within its room, and the metrics say so", func() error {
		bytes, _ := gauge(t, s, "tidemark_history_bytes")
		reach, _ := gauge(t, s, "tidemark_history_reach_seconds")
		ahead, _ := gauge(t, s, "tidemark_history_room_seconds")
		past = harness.Query[api.RetainedHistory](s, "history", dir) // the metrics may be from before the last writes
		return harness.Unless(past.Bytes-past.MarkBytes < room && bytes > room/2 && bytes <= room && reach > 0 && ahead > 0,
			"%v bytes reach %vs, the room %vs: %+v", bytes, reach, ahead, past)
	})
	if e := s.Refused(3, "not_found", "clone", dir, "--at", (began + 2).String(), "vms/gone"); !harness.Contains(e.Message, "reaches back to") {
		t.Errorf("it does not say what is left: %s", e.Message)
	}
	s.Must("clone", dir, "--at", harness.Query[api.RetainedHistory](s, "history", dir).Reaches.Position.String(), "vms/reached")
	s.Must("dir", "remove", "vms/reached", "--force")
	if alarms, waits := s.Lifecycle("history_nearly_full"), s.Lifecycle("journal_full"); len(alarms) != 1 || len(waits) > 0 {
		t.Errorf("want one alarm and no waiting: %q, %q", alarms, waits)
	}

	with := diskBytes(s)
	s.Must("history", "set", dir, "--keep", "0")
	harness.Await(t, harness.WaitTimeout, "the disk is free again", func() error {
		now := diskBytes(s)
		reach, _ := gauge(t, s, "tidemark_history_reach_seconds")
		return harness.Unless(now < with-room/2 && reach == 0, "%d MiB are taken, of %d before; it reaches back %vs", now>>20, with>>20, reach)
	})
	s.AwaitLayers(dir, 2)
	s.Must("clone", dir, "--at", "first", "vms/marked")
	s.DemandCatalogue("vms/marked", marked)
	if ends := s.Lifecycle("history_room"); len(ends) != 1 {
		t.Errorf("the alarm was ended %d times", len(ends))
	}
}
