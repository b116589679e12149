package store

// Notes returns what the copy notes of its journal between checkpoints.
func (r *Store) Notes() *Notes { return r.notes }

// Reader returns what reads, digests and copies the objects of layers and views.
func (r *Store) Reader() *Reader { return r.reader }

// Witnesses returns what looks at the copy, or repairs it, when applying comes to a version.
func (r *Store) Witnesses() *Witnesses { return r.witnesses }

// Compactor returns what merges layers and gives their space back.
func (r *Store) Compactor() *Compactor { return r.compactor }

// Trash returns the images that were removed and are kept.
func (r *Store) Trash() *Trash { return r.trash }

// Jobs returns the jobs of the history.
func (r *Store) Jobs() *Jobs { return r.jobs }

// Past returns the restore points.
func (r *Store) Past() *Past { return r.past }

// Table returns a replica's client table.
func Table(r *Store) *Clients { return r.clients }
