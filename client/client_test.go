package client_test

import (
	"bytes"
	"crypto/rand"
	"os"
	"strings"
	"testing"

	"tidemark/client"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

func TestLargeWriteIsReplayedWhole(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n; a open n")
	point, image := s.point(), s.user("a").images["n"]
	written, read := make([]byte, 1<<20+3), make([]byte, 1<<20+3)
	_, _ = rand.Read(written)
	const offset = objectBytes - 1000
	must(t, image.Write(s.ctx, written, offset))
	s.losePower(point)
	s.back("a")
	if must(t, image.Read(s.ctx, read, offset)); !bytes.Equal(read, written) {
		t.Error("it reads what it has not written")
	}
}

func TestMistakesAreRefusedAndChangeNothing(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a create m; a open n; a view m; b view n")
	a := s.user("a")
	for step, code := range map[string]string{
		"a write n 8 a": "usage", "a read n 8 .": "usage", "a write m 0 a": "read_only", "a view n@none": "not_found",
		"a create x/y": "usage", "a rename n m": "exists", "a link n m": "exists", "a remove n": "busy", "a resize m 1": "busy",
	} {
		s.wantRefused(step, code)
	}
	s.wantError("an odd size", a.dir.Create(s.ctx, "l", 1000), "usage")
	s.wantError("shrinking unasked", a.dir.Resize(s.ctx, "m", objectBytes, false), "busy", "shrink")
	closed := a.images["n"]
	s.play("a close n")
	s.wantError("a closed image", closed.Write(s.ctx, []byte("a"), 0), "usage", "closed")
	none, err := a.Directory(s.ctx, "vms/none")
	must(t, err)
	s.wantError("no such directory", none.Check(s.ctx), "not_found")
	if size, err := a.dir.Size(s.ctx, "n"); size != closed.Size() || size != objects*objectBytes {
		t.Errorf("n has %d bytes, and had %d: %v", size, closed.Size(), err)
	}
	s.want("m n")
}

func TestFolderServesOneClientAtATime(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a open n")
	config := s.user("a").config
	_, err := client.Open(config)
	s.wantError("the same folder", err, "busy")

	original := os.DirFS(config.Data)
	config.Data, config.Patience = sitetest.Folder(t), brief
	must(t, os.CopyFS(config.Data, original))
	twin := &user{config: config, link: newLink(t, s.address())}
	s.users["twin"] = twin
	s.revive("twin")
	defer twin.kill()
	s.await("the copy is told why it is not served", func() bool {
		err := twin.dir.Check(s.ctx)
		return err != nil && strings.Contains(err.Error(), "another process")
	})
	s.play("a write n 0 a")
}
