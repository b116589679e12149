//go:build medium || long

package failover_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/e2e/harness"
)

// reunite brings back the sites whose history has diverged. Each keeps its data, reports the split, and gives the data
// up on request.
func (m *misfortunes) reunite() {
	m.T.Helper()
	diverged := m.divergedSites()
	if len(diverged) == 0 {
		return
	}
	m.mend()
	var histories []*refused
	for _, i := range diverged {
		m.giveUp(m.Sites[i], m.apart[i])
		histories = append(histories, m.apart[i])
	}
	clear(m.apart)
	m.mend()
	for n, i := range diverged {
		m.AwaitFollowing(m.primary, i, misfortuneDir)
		if histories[n].kept {
			m.verifyKept(m.Sites[i], histories[n])
		}
	}
	m.excuse(append(diverged, m.primary)...)
}

// giveUp demotes a site whose history has diverged, if it is still a primary. Both sides report the split if any
// entries are refused. The site keeps all its data, and follows once it is told to give that up.
func (m *misfortunes) giveUp(s *harness.Site, r *refused) {
	m.T.Helper()
	if s.Mirror(misfortuneDir).Role == "master" {
		r.whole = true
		m.verifyRefused(s, r)
		if r.entries > 0 {
			m.awaitSplit(s, r)
			m.awaitSplit(m.Sites[m.primary], r)
		}
		s.Must("mirror", "demote", misfortuneDir)
	}
	if now := m.awaitSplit(s, r); now.State == "replaying" {
		m.count["nothing to give up"]++
		return
	}
	m.verifyRefused(s, r)
	m.startOver(s, r)
}

// verifyRefused verifies a history that was cut off, at its site: everything that a former primary has acknowledged, or
// a prefix of it.
func (m *misfortunes) verifyRefused(s *harness.Site, r *refused) {
	m.T.Helper()
	result := r.CheckImages(s)
	err := result.Prefix()
	if r.whole {
		err = result.Complete()
	}
	if err != nil {
		m.T.Fatalf("%s, which is apart: %v", s.Name, err)
	}
}

// awaitSplit waits until a site reports that its history has diverged from another one, and where; or, if nothing is
// refused, until it follows.
func (m *misfortunes) awaitSplit(s *harness.Site, r *refused) harness.MirrorState {
	m.T.Helper()
	var now harness.MirrorState
	harness.Await(m.T, harness.WaitTimeout, s.Name+" reports a split brain", func() (err error) {
		now, err = s.MirrorNow(misfortuneDir)
		switch {
		case err != nil:
			return err
		case now.State == "replaying" && r.entries == 0:
			return nil
		case now.State != "split_brain" || now.Split == nil:
			return fmt.Errorf("it is %s at %v: %s", now.State, now.Position, now.Error)
		}
		r, refused := r, now.Split.Ours
		if s == m.Sites[m.primary] {
			// It shows one of several diverged sites, and each has its own share of the refused entries.
			shown := slices.IndexFunc(m.Sites, func(other *harness.Site) bool { return other.Name == now.Split.Peer })
			r, refused = cmp.Or(m.apart[shown], r), now.Split.Theirs
		}
		return harness.Unless(now.Split.Common == r.common && refused.Entries >= max(uint64(r.entries), r.said) && len(now.Split.Resolve) > 0,
			"histories have parted at %v, at least %d entries are refused, %d were reported as lost; it says: %+v",
			r.common, r.entries, r.said, *now.Split)
	})
	return now
}

// startOver makes a site give up its data and follow the primary: by a resync, with or without a kill of either side in
// the middle, or by recreating its copy.
func (m *misfortunes) startOver(s *harness.Site, r *refused) {
	m.T.Helper()
	if m.random.IntN(4) == 0 {
		s.RecreateCopy(misfortuneDir)
		return
	}
	args := []string{"mirror", "resync", misfortuneDir}
	if r.kept = m.random.IntN(2) == 0; r.kept {
		args = append(args, "--keep-refused")
	}
	m.count["resync"]++
	s.Must(args...)
	switch m.random.IntN(3) {
	case 0:
		m.killWithin(s.Process, longestStart)
		s.Start()
	case 1:
		source := m.Sites[m.primary]
		m.stopWriting()
		m.killWithin(source.Process, longestStart)
		source.Start()
		m.write()
	}
}

// verifyKept verifies the images in which a site has saved the data that it had to give up, and removes them.
func (m *misfortunes) verifyKept(s *harness.Site, r *refused) {
	m.T.Helper()
	kept := map[int]string{}
	for _, shown := range harness.Query[[]harness.ShownImage](s, "image", "list", misfortuneDir) {
		for i, image := range r.Images {
			for _, name := range shown.Names {
				if strings.HasPrefix(misfortuneDir+"/"+name, image+".conflict-") {
					kept[i] = misfortuneDir + "/" + name
				}
			}
		}
	}
	if len(kept) == 0 {
		m.T.Errorf("%s was told to keep what it gives up, and shows none of it", s.Name)
	}
	if len(kept) == len(r.Images) { // an image that had not changed is not kept
		m.count["kept image judged"]++
		v := r.Work.Verify()
		for i, name := range kept {
			s.Contents(name, func(offset uint64, p []byte) { v.Observe(i, offset, p) })
		}
		result := v.Result()
		if err := result.Prefix(); err != nil || r.whole && result.Missing > 0 {
			m.T.Errorf("%s has kept what it gave up, without %d writes: %v", s.Name, result.Missing, err)
		}
	}
	for _, name := range kept {
		s.MustUnused("image", "remove", name)
	}
}
