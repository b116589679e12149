package store

import (
	"encoding/json"
	"errors"
	"slices"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// Jobs and restore points are few, so they are stored in JSON, as a first sync transfers them. Stores of release 0.1.0
// have none of these records.
const (
	keyJobs      = "jobs"
	keySurplus   = "surplus" // missing while there is none; earlier releases ignore it
	keyHistory   = "history"
	bucketPoints = "points" // position, 8 bytes
)

// jobsAndPoints holds a checkpoint's changes to jobs and restore points.
type ledgerChanges struct {
	jobs       *[]Job    // nil: unchanged
	surplus    []surplus // stored with the jobs
	history    *events.HistoryConfigured
	points     []*RestorePoint
	gonePoints []events.Position
}

// gatherJobsAndPoints collects what differs from the metadata. applying is held.
func gatherLedger(js *Jobs, p *Past) (c ledgerChanges) {
	if all := js.all; js.stale {
		c.jobs, c.surplus, js.stale = &all, js.surplus, false
	}
	if keep := p.keep; p.used {
		c.history = &keep
	}
	for _, point := range p.saved {
		if !slices.Contains(p.points, point) {
			c.gonePoints = append(c.gonePoints, point.Position)
		}
	}
	c.points = slices.DeleteFunc(slices.Clone(p.points), func(point *RestorePoint) bool { return slices.Contains(p.saved, point) })
	p.saved = p.points
	return c
}

func (c ledgerChanges) store(tx *bbolt.Tx) error {
	if c.jobs != nil {
		if err := errors.Join(putJSON(tx, bucketReplica, []byte(keyJobs), *c.jobs), c.storeSurplus(tx)); err != nil {
			return err
		}
	}
	if c.history == nil {
		return nil
	}
	points, err := tx.CreateBucketIfNotExists([]byte(bucketPoints))
	if err != nil {
		return err
	}
	for _, position := range c.gonePoints {
		if err := points.Delete(keyOfPosition(position)); err != nil {
			return err
		}
	}
	for _, point := range c.points {
		if err := putJSON(tx, bucketPoints, keyOfPosition(point.Position), point); err != nil {
			return err
		}
	}
	return putJSON(tx, bucketReplica, []byte(keyHistory), c.history)
}

func (c ledgerChanges) storeSurplus(tx *bbolt.Tx) error {
	if len(c.surplus) == 0 {
		return tx.Bucket([]byte(bucketReplica)).Delete([]byte(keySurplus))
	}
	return putJSON(tx, bucketReplica, []byte(keySurplus), c.surplus)
}

func putJSON(tx *bbolt.Tx, bucket string, key []byte, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return put(tx, bucket, key, append([]byte{recordVersion}, data...))
}

// json reads the rest of a record into v.
func (d *decoder) json(v any) error {
	if err := json.Unmarshal(d.bytes(uint64(len(d.b))), v); err != nil {
		return corrupt("a record in the metadata: %v", err) // not wrapped: it must not match as a damaged journal
	}
	return nil
}

func readJSON(tx *bbolt.Tx, key string, v any) error {
	d, err := record(tx, bucketReplica, key)
	if err != nil {
		return err
	}
	return d.json(v)
}

// load reads the jobs. The images must be loaded.
func (js *Jobs) load(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketReplica)).Get([]byte(keyJobs)) == nil {
		return nil
	}
	var all []Job
	if err := readJSON(tx, keyJobs, &all); err != nil {
		return err
	}
	if tx.Bucket([]byte(bucketReplica)).Get([]byte(keySurplus)) != nil {
		if err := readJSON(tx, keySurplus, &js.surplus); err != nil {
			return err
		}
	}
	defer func() { js.stale, js.core.altered = false, false }()
	return js.adopt(all)
}

// load reads the restore points. Layers and images must be loaded.
func (p *Past) load(tx *bbolt.Tx, s state) error {
	if tx.Bucket([]byte(bucketPoints)) == nil {
		if s.points > 0 {
			return corrupt("the metadata have no bucket %q", bucketPoints)
		}
		return nil
	}
	var keep events.HistoryConfigured
	if err := readJSON(tx, keyHistory, &keep); err != nil {
		return err
	}
	err := each(tx, bucketPoints, 8, s.points, func(_ []byte, d *decoder) error {
		p.saved = append(p.saved, new(RestorePoint))
		return d.json(p.saved[len(p.saved)-1])
	})
	if err != nil {
		return err
	}
	defer func() { p.used, p.core.altered = true, false }()
	return p.adopt(keep, p.saved)
}
