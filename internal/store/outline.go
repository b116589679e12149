package store

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"tidemark/events"
)

// Outline is a directory's state other than data, at a message boundary. It omits layers, so it is the same in every
// copy at the same mark.
type Outline struct {
	History      string            `json:"history"`
	Mark         events.Mark       `json:"mark"`
	Images       []ImageRecord     `json:"images"`
	Snapshots    []SnapshotRecord  `json:"snapshots"`
	Unfinished   []Operation       `json:"unfinished"`
	NextImage    events.ImageID    `json:"next_image"`
	NextSnapshot events.SnapshotID `json:"next_snapshot"`
}

// outline is [Store.Outline] for a caller that holds applying.
func (cat *catalogue) outline(unfinished []Operation) Outline {
	o := Outline{
		History: cat.progress.identityNow().History, Mark: cat.progress.appliedNow(), Unfinished: slices.Clone(unfinished),
		NextImage: cat.nextImage, NextSnapshot: cat.nextSnapshot,
	}
	for _, img := range cat.images {
		record := img.record()
		record.Layer, record.Grafted = 0, false
		record.Metadata = maps.Clone(record.Metadata)
		o.Images = append(o.Images, record)
	}
	for _, snapshot := range cat.snapshots {
		record := snapshot.record()
		record.Layer = 0
		o.Snapshots = append(o.Snapshots, record)
	}
	slices.SortFunc(o.Images, func(a, b ImageRecord) int { return cmp.Compare(a.ID, b.ID) })
	slices.SortFunc(o.Snapshots, func(a, b SnapshotRecord) int {
		return cmp.Or(cmp.Compare(a.Position, b.Position), cmp.Compare(a.ID, b.ID))
	})
	return o
}

// Difference is one mismatch between two outlines.
type Difference struct {
	Image    string // by name; empty: the directory
	Snapshot string // by name; empty: the image itself
	What     string
}

// Differences compares the outlines of a copy and its source at the same mark.
func (o *Outline) Differences(source *Outline) []Difference {
	var out []Difference
	if o.History != source.History {
		out = append(out, Difference{What: fmt.Sprintf("history %s, at the source %s", o.History, source.History)})
	}
	if !reflect.DeepEqual(o.Unfinished, source.Unfinished) && len(o.Unfinished)+len(source.Unfinished) > 0 {
		out = append(out, Difference{What: fmt.Sprintf("%d unfinished operations, at the source %d", len(o.Unfinished), len(source.Unfinished))})
	}
	if o.NextImage != source.NextImage || o.NextSnapshot != source.NextSnapshot {
		out = append(out, Difference{What: "other numbers for the next image and snapshot than at the source"})
	}
	names := map[events.ImageID]string{}
	for _, record := range slices.Concat(source.Images, o.Images) {
		names[record.ID] = record.Name
	}
	imageID := func(r ImageRecord) events.ImageID { return r.ID }
	for _, d := range unequal(o.Images, source.Images, imageID, sameImage) {
		out = append(out, Difference{Image: d.one.Name, What: d.what})
	}
	snapshotID := func(r SnapshotRecord) events.SnapshotID { return r.ID }
	for _, d := range unequal(o.Snapshots, source.Snapshots, snapshotID, func(a, b SnapshotRecord) bool { return a == b }) {
		out = append(out, Difference{Image: names[d.one.Image], Snapshot: d.one.Name, What: d.what})
	}
	return out
}

// sameImage compares two records, and treats nil and empty alike, because a source may send either.
func sameImage(a, b ImageRecord) bool {
	if !slices.Equal(a.Links, b.Links) || !slices.Equal(a.Features, b.Features) || !maps.Equal(a.Metadata, b.Metadata) {
		return false
	}
	a.Links, a.Features, a.Metadata = b.Links, b.Features, b.Metadata
	return reflect.DeepEqual(a, b)
}

type unequalPair[T any] struct {
	one  T
	what string
}

// unequal returns the differences between two lists of records, which it matches by id.
func unequal[T any, ID comparable](here, there []T, id func(T) ID, same func(a, b T) bool) []unequalPair[T] {
	known := make(map[ID]T, len(here))
	for _, one := range here {
		known[id(one)] = one
	}
	var out []unequalPair[T]
	for _, theirs := range there {
		ours, ok := known[id(theirs)]
		delete(known, id(theirs))
		switch {
		case !ok:
			out = append(out, unequalPair[T]{theirs, "it is at the source only"})
		case !same(ours, theirs):
			out = append(out, unequalPair[T]{theirs, fmt.Sprintf("its record is %+v, at the source %+v", ours, theirs)})
		}
	}
	for _, ours := range here {
		if _, left := known[id(ours)]; left {
			out = append(out, unequalPair[T]{ours, "the source does not have it"})
		}
	}
	return out
}
