package jsfile

import "testing"

func TestIndexTellsAFailedWriteFromALostMessage(t *testing.T) {
	t.Parallel()
	one := func(number, bytes uint64) blockIndex {
		return blockIndex{last: 1, blocks: []uint64{number}, bytes: []uint64{bytes}, lasts: []uint64{1}}
	}
	two := func(firstEnds uint64) blockIndex {
		return blockIndex{last: 9, blocks: []uint64{1, 2}, bytes: []uint64{800, 0}, lasts: []uint64{firstEnds, 9}}
	}
	for name, c := range map[string]struct {
		index  blockIndex
		held   uint64
		failed bool
	}{
		"the first message has failed":           {one(1, 0), 0, true},
		"the first message is lost":              {one(1, 100), 0, false},
		"the record of its purge is lost":        {one(2, 0), 0, false},
		"the first of a later block has failed":  {two(8), 8, true},
		"and an earlier message is lost as well": {two(8), 7, false},
		"the last of the earlier block is lost":  {two(9), 8, false},
		"nothing is missing":                     {two(9), 9, false},
	} {
		if got := c.index.countsFailedWrite(c.held); got != c.failed {
			t.Errorf("%s: taken for a failed write: %t", name, got)
		}
	}
}
