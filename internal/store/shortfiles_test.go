package store

import (
	"errors"
	"os"
	"testing"

	"tidemark/events"
)

func TestLostBlocksStayBadWhenTheirFileGrowsAgain(t *testing.T) {
	for name, unprove := range map[string]func(*specimen){
		"no checksums": func(s *specimen) { s.restart(func() { s.must(os.Remove(s.path("layers/1.sum"))) }) },
		"distrusted":   func(s *specimen) { s.image(1).active.distrust(); mustCheckpoint(s.t, s.r) },
		"crashed":      func(s *specimen) { s.write(fillBlocks(1, 0, 1, 1)) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSpecimen(t)
			unprove(s)
			s.restart(func() { s.must(os.Truncate(s.path("layers/1.img"), 5*BlockSize+1)) })
			s.recover()
			s.write(fillBlocks(1, 0, 5, 2), fillBlocks(1, 9, 1, 2))
			s.restart(nil)
			s.r.ExpectLostEntries()
			s.recover()
			s.wantKnown(5, 6, 7)
			s.wantStates(1, "gggggBBB-g")
		})
	}
}

func TestLostUnprovenBlocksComeBack(t *testing.T) {
	s := newSpecimen(t)
	data, sums := s.path("layers/1.img"), s.path("layers/1.sum")
	s.restart(func() { s.must(os.Remove(sums)) })
	offer, err := s.r.Integrity().Offer(1, 0, BlockRange(2, 4), OfferOptions{Depth: ReadData})
	s.must(err)
	s.restart(func() { s.must(errors.Join(os.Rename(data, s.path("saved")), os.WriteFile(data, nil, 0o600))) })
	exact := func() (_, _ events.Position) { return 0, offer.Version }
	_, err = s.r.Integrity().Repair(t.Context(), Trust{Unproven: true, Exact: exact}, offer)
	s.must(err)
	s.wantStates(1, "BBuuBBBB")

	mustCheckpoint(t, s.r)
	s.restart(func() { s.must(errors.Join(os.Rename(s.path("saved"), data), os.Remove(sums))) })
	scrubAll(t, s.r, CheckOptions{}, nil)
	s.wantKnown()
	s.wantStates(1, "uuuuuuuu")
}
