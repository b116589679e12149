package repo

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
)

// chunkOf returns the object of the chunk that repeats a byte.
func (n node) chunkOf(fill byte) string {
	return n.under(hashPrefix(n.hash(bytes.Repeat([]byte{fill}, testChunk))))[0]
}

func (n node) wantFindings(want ...string) {
	n.t.Helper()
	n.must(n.ReadFindings(n.t.Context()))
	var got []string
	for _, f := range n.table.Findings() {
		if f.Directory == "vms/db" || f.Directory == "" && MayBeOf(f.ID, "vms/db") {
			got = append(got, f.ID)
		}
	}
	if slices.Sort(want); !slices.Equal(got, want) {
		n.t.Fatalf("the findings are %+v, want %v", n.table.Findings(), want)
	}
}

func (n node) verify(ids ...string) Verified {
	n.t.Helper()
	v, err := n.Verify(n.t.Context(), ids, &counter{})
	n.must(err)
	return v
}

func readOnly(verb, _ string, request func() error) error {
	if verb == "put" || verb == "delete" {
		return fault.New(fault.Denied, "read-only")
	}
	return request()
}

func TestDamageThatARestoreFindsCounts(t *testing.T) {
	n := newNode(t)
	other, s := openNode(n.memory), newSnapshot("abc")
	first, sharing := n.backUp(s), n.backUp(newSnapshot("xb"))
	n.backUp(newSnapshot("ac"))
	n.flip(n.chunkOf('b'))
	if err := n.differs(first.ID, s); !IsLost(err) {
		t.Fatal(err)
	}
	other.wantFindings(first.ID)
	n.must(errors.Join(n.Survey(t.Context()), other.Reconsider(t.Context())))
	other.wantFindings(first.ID, sharing.ID)
	n.must(n.differs(other.backUp(s).ID, s))
	n.must(other.Reconsider(t.Context()))
	n.wantFindings()
	n.removeAll()
}

func TestFindingLastsAsLongAsTheDamage(t *testing.T) {
	n := newNode(t)
	other := openNode(n.memory)
	first, second := n.backUp(newSnapshot("ab")), n.backUp(newSnapshot("bc"))
	delete(n.objects, n.chunkOf('a'))
	n.flip(n.chunkOf('b'))
	n.verify(first.ID)
	other.wantFindings(first.ID, second.ID)
	n.flip(n.chunkOf('b')) // it is put back
	n.must(n.Reconsider(t.Context()))
	other.wantFindings(first.ID)
	n.flip(backupsFolder + second.ID)
	n.verify()
	n.must(n.Remove(t.Context(), first.ID))
	n.flip(n.under(findingsFolder + second.ID)[0])
	other.wantFindings(second.ID)
	n.removeAll()
}

func TestKillAtEveryStepOfAVerification(t *testing.T) {
	n := newNode(t)
	b := n.backUp(newSnapshot("ab"))
	n.flip(n.chunkOf('a'))
	n.verify()
	n.flip(n.chunkOf('b'))
	reset := n.save()
	for step, finished := 0, false; !finished; step++ {
		reset()
		victim := openNode(n.memory)
		victim.killAt(step/2, step%2 == 1)
		v, err := victim.Verify(t.Context(), nil, &counter{})
		finished = err == nil && v.Unrecorded == nil
		n.wantFindings(b.ID)
	}
}

func TestReadOnlyRepositoryIsVerifiedToItsEnd(t *testing.T) {
	n, s := newNode(t), newSnapshot("abcdefg")
	first, second := n.backUp(s), n.backUp(newSnapshot("x"))
	for _, fill := range []byte("agx") {
		n.flip(n.chunkOf(fill))
	}
	var saved []byte
	restart := func() {
		n = openNode(n.memory)
		n.must(n.table.Persist(saved, func(text []byte) bool { saved = text; return true }))
	}
	restart()
	n.around = readOnly
	if v := n.verify(); v.LostChunks != 3 || len(v.Damaged) != 2 || v.Unrecorded == nil {
		t.Fatalf("%+v", v)
	}
	restart()
	n.wantFindings(first.ID, second.ID)
	n.must(n.differs(n.backUp(s).ID, s))
	n.must(n.Reconsider(t.Context()))
	openNode(n.memory).wantFindings(second.ID)

	n.around = readOnly
	n.flip(n.chunkOf('x')) // it is put back
	n.verify()
	restart()
	n.wantFindings()
}

func TestVerificationGoesOnAfterALostList(t *testing.T) {
	n, s := newNode(t), newSnapshot("abcd")
	n.flip(n.backUp(s).Images[0].Lists[0])
	n.flip(n.chunkOf('d'))
	n.verify()
	n.must(n.differs(n.backUp(s).ID, s))
}

func TestSalvageAccountsForEveryRange(t *testing.T) {
	n := newNode(t)
	b := n.backUp(newSnapshot("abc def gah "))
	image, reset := b.Images[0], n.save()
	for want, lost := range map[string][]string{
		"abc def gah ": nil,
		"?bc def g?h ": {n.chunkOf('a')},
		"abc?????ga? ": {image.Lists[1], n.chunkOf('h')},
		"????def?????": {image.Lists[0], image.Lists[2]},
		"????????????": image.Lists,
	} {
		reset()
		for _, name := range lost {
			delete(n.objects, name)
		}
		got := bytes.Repeat([]byte(" "), len(want))
		err := n.Salvage(t.Context(), b.ID, image, &counter{}, func(_ context.Context, p []byte, offset uint64) error {
			got[offset/testChunk] = p[0]
			return nil
		}, func(offset, length uint64) { copy(got[offset/testChunk:], strings.Repeat("?", int(length/testChunk))) })
		if string(got) != want || IsLost(err) != (lost != nil) {
			t.Errorf("%q, %v; want %q", got, err, want)
		}
	}
	n.killAt(-1, false)
	err := n.Salvage(t.Context(), b.ID, image, &counter{}, nil, func(_, _ uint64) { t.Error("what is out of reach counts as lost") })
	if !errors.Is(err, errKilled) {
		t.Error(err)
	}
}

func TestFindingOfAnEarlierReleaseNamesItsSegment(t *testing.T) {
	const id, pack = "20270104T000000Z-0123456789abcdef", "blocks/0123456789abcdef-0123456789ab-1-0123456789abcdef"
	saved := `{"findings":{"` + findingName(id) + `":{"id":"` + id + `","cause":"` + pack + ` is missing"}}}`
	table := NewDamageTable()
	err := table.Persist([]byte(saved), func([]byte) bool { return true })
	if found := table.Findings(); err != nil || len(found) != 1 || found[0].Segment != pack {
		t.Errorf("%+v, %v", found, err)
	}
}
