package fsm

import "slices"

// listPiece is the number of elements that a longList copies at once.
const listPiece = 1024

// A longList collects elements whose number can grow with the state. The zero value is empty.
//
// append would copy such a slice in one step, which the Go runtime cannot interrupt. That step takes half a second for
// 100 MiB if the memory is new to the process, and the garbage collector blocks another processor until it ends. On two
// cores, the leader then sends no heartbeat, and its followers begin an election.
type longList[T any] struct {
	full [][]T
	last []T
}

func (l *longList[T]) add(element T) {
	if len(l.last) == listPiece {
		l.full, l.last = append(l.full, l.last), make([]T, 0, listPiece)
	}
	l.last = append(l.last, element)
}

func (l *longList[T]) len() int { return len(l.full)*listPiece + len(l.last) }

// slice returns all elements. The result is not nil.
func (l *longList[T]) slice() []T {
	switch {
	case l.len() == 0:
		return []T{}
	case len(l.full) == 0:
		return l.last
	}
	return slices.Concat(append(l.full, l.last)...)
}
