//! Tests the codec against recorded frames of real clients, and against another implementation.

#[path = "../counted/counting/mod.rs"]
mod counting;
mod golden;
mod round_trip;

#[global_allocator]
static ALLOCATOR: counting::CountingAllocator = counting::CountingAllocator;
