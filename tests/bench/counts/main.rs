//! Counts what a replicated Redis command costs, from its bytes to those of its reply.
//! Unlike times, these counts repeat.
//!
//! ```text
//! cargo bench -p meshwork-gateway --bench counts                   all loads on all shapes
//! cargo bench -p meshwork-gateway --bench counts -- 9x4            all loads on nine nodes of four shards
//! cargo bench -p meshwork-gateway --bench counts -- SET-16         one load on 3x1, with its largest functions
//! cargo bench -p meshwork-gateway --bench counts -- GET-1 30x1     the same on thirty nodes
//! ```
//!
//! The instructions need `valgrind`: a load runs again under callgrind. That is slow, so larger shapes get them only
//! for a named load. The core's instructions are those outside the gateway's own functions, and include the codec and
//! the allocator.

mod allocator;
mod callgrind;
mod load;
mod mesh;
mod shape;

use load::Load;
use shape::Shape;
use std::{io, process::ExitCode};

/// Set in the process that runs under callgrind.
const MEASURED: &str = "MESHWORK_COUNTS_MEASURED";
const FUNCTIONS_SHOWN: usize = 10;
const HEADER: &str = "\
| shape | load | instructions | of the core | allocations | messages | frames | packets | bytes | round trips |
|---|---|--:|--:|--:|--:|--:|--:|--:|--:|";

fn main() -> ExitCode {
    let names: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let known: Vec<String> = Load::all().map(Load::name).chain(Shape::all().map(Shape::name)).collect();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        eprintln!("There is no load or shape {unknown}. Name some of {}, or none for all.", known.join(", "));
        return ExitCode::from(2);
    }
    let mut loads: Vec<Load> = Load::all().filter(|load| names.contains(&load.name())).collect();
    let mut shapes: Vec<Shape> = Shape::all().filter(|shape| names.contains(&shape.name())).collect();
    let is_load_named = !loads.is_empty();
    if !is_load_named {
        loads.extend(Load::all());
    }
    if shapes.is_empty() {
        shapes.extend(Shape::all().filter(|shape| !is_load_named || *shape == Shape::SMALLEST));
    }
    if std::env::var_os(MEASURED).is_some() {
        loads[0].run(shapes[0]);
        return ExitCode::SUCCESS;
    }
    println!("{HEADER}");
    for (shape, load) in shapes.iter().flat_map(|shape| loads.iter().map(move |load| (*shape, *load))) {
        if let Err(error) = print_row(shape, load, is_load_named) {
            eprintln!("Cannot count instructions: {error}. Install valgrind.");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn print_row(shape: Shape, load: Load, shows_functions: bool) -> io::Result<()> {
    let counts = load.run(shape);
    let is_profiled = shows_functions || shape == Shape::SMALLEST;
    let functions = if is_profiled { callgrind::profile(&load.name(), &shape.name(), MEASURED)? } else { Vec::new() };
    let each = |count: u64| count as f64 / counts.requests as f64;
    let instructions = |is_counted: fn(&str) -> bool| {
        let sum = functions.iter().filter(|(name, _)| is_counted(name)).map(|(_, instructions)| instructions).sum();
        if is_profiled { format!("{:.0}", each(sum)) } else { String::new() }
    };
    println!(
        "| {} | {} | {} | {} | {:.2} | {:.2} | {:.2} | {:.2} | {:.0} | {:.2} |",
        shape.name(),
        load.name(),
        instructions(|_| true),
        instructions(|name| !name.contains("meshwork_gateway")),
        each(counts.allocations),
        each(counts.messages),
        each(counts.frames),
        each(counts.packets),
        each(counts.bytes),
        each(counts.hops) / 2.0,
    );
    for (function, instructions) in functions.iter().take(if shows_functions { FUNCTIONS_SHOWN } else { 0 }) {
        println!("{:8.0}  {function}", each(*instructions));
    }
    Ok(())
}
