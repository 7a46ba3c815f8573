package store

// cacheBytes returns the current size of the cache.
func (o *Options) cacheBytes() int64 {
	if o.CurrentCacheBytes != nil {
		return o.CurrentCacheBytes()
	}
	return o.CacheBytes
}

// indexCacheBytes returns the part of the cache that holds index records. The garbage collector needs half of the cache.
func (o *Options) indexCacheBytes() int64 {
	return max(0, o.cacheBytes()/2-o.extraTxBytes())
}
