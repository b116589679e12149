package store

// Markers returns the store's safe and due markers.
func (r *Store) Notes() *Notes { return r.notes }

// Reader returns the reader of individual objects.
func (r *Store) Reader() *Reader { return r.reader }

// Waiters returns the means to inspect or repair an object when it reaches a version.
func (r *Store) Witnesses() *Witnesses { return r.witnesses }

// Compactor returns the store's compactor.
func (r *Store) Compactor() *Compactor { return r.compactor }

// Trash returns the removed images that the store retains.
func (r *Store) Trash() *Trash { return r.trash }

// Jobs returns the jobs of the history.
func (r *Store) Jobs() *Jobs { return r.jobs }

// RestorePoints returns the restore points.
func (r *Store) Past() *Past { return r.past }

// Clients returns the client table.
func Table(r *Store) *Clients { return r.clients }
