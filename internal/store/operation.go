package store

import (
	"cmp"
	"encoding/binary"
	"slices"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// operations tracks the operations that have started and not finished. A finish applies the intent to the catalogue.
type operations struct {
	core      *core
	catalogue *catalogue
	jobs      *Jobs

	// Guarded by core.applying.
	unfinished []Operation       // by start
	started    []Operation       // since the last checkpoint
	ended      []events.Position // likewise
}

// start records an operation as unfinished. Nothing else changes.
func (ops *operations) start(e events.OperationStarted, at stamp) error {
	if e.Intent == nil {
		return corrupt("entry %v starts no operation", at.position)
	}
	o := Operation{at.position, e.Intent}
	ops.unfinished = append(ops.unfinished, o)
	ops.started = append(ops.started, o)
	ops.core.altered = true
	return nil
}

// finish applies an operation's intent, or just drops the operation if it failed. The finish of an unknown operation
// changes nothing.
func (ops *operations) finish(e events.OperationFinished, at stamp, before []events.Position) error {
	i, found := slices.BinarySearchFunc(ops.unfinished, e.Started, func(o Operation, at events.Position) int {
		return cmp.Compare(o.Started, at)
	})
	if !found {
		return nil
	}
	// Remove it first, because a restore point records the operations that remain unfinished after it.
	intent, was := ops.unfinished[i].Intent, ops.unfinished
	ops.unfinished = slices.Delete(slices.Clone(was), i, i+1)
	if e.Failure == "" {
		if err := ops.makeTrue(intent, at, before); err != nil {
			ops.unfinished = was
			return err
		}
	}
	ops.ended = append(ops.ended, e.Started)
	ops.core.altered = true
	return nil
}

func (ops *operations) makeTrue(intent events.Event, at stamp, before []events.Position) error {
	if events.RevisionOf(intent) == events.RevisionJobs {
		return ops.jobs.apply(intent, at)
	}
	return ops.catalogue.applyFact(intent, at, before)
}

// gatherRecords adds to a checkpoint the operations that have started or finished since the last one.
func (ops *operations) gatherRecords(c *commit) {
	c.operations = slices.DeleteFunc(ops.started, func(o Operation) bool {
		return slices.Contains(ops.ended, o.Started)
	})
	c.goneOperations = ops.ended
	ops.ended, ops.started = nil, nil
}

func (ops *operations) load(tx *bbolt.Tx, count uint64) error {
	return each(tx, bucketOperations, 8, count, func(key []byte, d *decoder) error {
		o, err := d.operation(events.Position(binary.BigEndian.Uint64(key)))
		ops.unfinished = append(ops.unfinished, o)
		return err
	})
}
