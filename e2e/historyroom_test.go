package e2e_test

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// gauge returns the value of the first series of a metric, and whether there is one.
func (s *site) gauge(t *testing.T, name string) (float64, bool) {
	t.Helper()
	_, page := get(t, "http://"+s.http+"/metrics")
	_, rest, _ := strings.Cut(page, "\n"+name+"{")
	line, _, _ := strings.Cut(rest, "\n")
	value, err := strconv.ParseFloat(line[strings.LastIndex(line, " ")+1:], 64)
	return value, err == nil
}

// diskBytes returns what a site's data folder takes of its disk.
func (s *site) diskBytes() (sum int64) {
	s.t.Helper()
	err := filepath.WalkDir(s.data(), func(path string, _ fs.DirEntry, err error) error {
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
		s.t.Fatal(err)
	}
	return sum
}

// TestHistoryStaysWithinItsRoom writes more than a history has room for, which is more than the journal may hold. An
// alarm comes while all is still there, then the oldest moments go; a mark stays, and no write waits for room. Without
// the history the disk is free again.
func TestHistoryStaysWithinItsRoom(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const dir, image, piece, room, limit = "vms/prod", "vms/prod/a", 4 << 20, 192 << 20, 96 << 20
	s := startSite(t, "east", "--journal-max-bytes", strconv.Itoa(limit))
	s.createImage(image, strconv.Itoa(piece))
	s.put(image, 0, filled(1, piece))
	s.must("mark", dir, "first")
	marked := catalogueOf(s, dir)
	began := query[api.RetainedHistory](s, "history", "set", dir, "--keep", "1d", "--keep-bytes", strconv.Itoa(room)).Reaches.Position
	written, past := 0, api.RetainedHistory{} // its bytes include those of marks, which take none of the room
	writeUntil := func(what string, ok func() bool) {
		awaitEvery(t, fastPoll, waitTimeout, what, func() error {
			if written > 4*room {
				t.Fatalf("%s: not after %d MiB: %+v", what, written>>20, past)
			}
			written += piece
			s.put(image, 0, filled(byte(2+written/piece%200), piece))
			past = query[api.RetainedHistory](s, "history", dir)
			return unless(ok(), "%+v", past)
		})
	}
	writeUntil("four fifths of the room are taken", func() bool { return past.Bytes-past.MarkBytes >= room/5*4 })
	await(t, waitTimeout, "the alarm", func() error {
		return unless(len(s.lifecycle("history_nearly_full")) > 0, "none at %+v", past)
	})
	s.must("clone", dir, "--at", began.String(), "vms/oldest")
	s.demandCatalogue("vms/oldest", marked)
	s.mustUnused("dir", "remove", "vms/oldest", "--force")

	writeUntil("the oldest moments go", func() bool { return written > room+limit && past.Reaches != nil && past.Reaches.Position > began })
	await(t, waitTimeout, "the history is within its room, and the metrics say so", func() error {
		bytes, _ := s.gauge(t, "tidemark_history_bytes")
		reach, _ := s.gauge(t, "tidemark_history_reach_seconds")
		ahead, _ := s.gauge(t, "tidemark_history_room_seconds")
		past = query[api.RetainedHistory](s, "history", dir) // the metrics may be from before the last writes
		return unless(past.Bytes-past.MarkBytes < room && bytes > room/2 && bytes <= room && reach > 0 && ahead > 0,
			"%v bytes reach %vs, the room %vs: %+v", bytes, reach, ahead, past)
	})
	if e := s.refused(3, "not_found", "clone", dir, "--at", (began + 2).String(), "vms/gone"); !contains(e.Message, "reaches back to") {
		t.Errorf("it does not say what is left: %s", e.Message)
	}
	s.must("clone", dir, "--at", query[api.RetainedHistory](s, "history", dir).Reaches.Position.String(), "vms/reached")
	s.must("dir", "remove", "vms/reached", "--force")
	if alarms, waits := s.lifecycle("history_nearly_full"), s.lifecycle("journal_full"); len(alarms) != 1 || len(waits) > 0 {
		t.Errorf("want one alarm and no waiting: %q, %q", alarms, waits)
	}

	with := s.diskBytes()
	s.must("history", "set", dir, "--keep", "0")
	await(t, waitTimeout, "the disk is free again", func() error {
		now := s.diskBytes()
		reach, _ := s.gauge(t, "tidemark_history_reach_seconds")
		return unless(now < with-room/2 && reach == 0, "%d MiB are taken, of %d before; it reaches back %vs", now>>20, with>>20, reach)
	})
	s.awaitLayers(dir, 2)
	s.must("clone", dir, "--at", "first", "vms/marked")
	s.demandCatalogue("vms/marked", marked)
	if ends := s.lifecycle("history_room"); len(ends) != 1 {
		t.Errorf("the alarm was ended %d times", len(ends))
	}
}
