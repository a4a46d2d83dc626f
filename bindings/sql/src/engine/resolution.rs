//! Choice among functions and operators of one name, by the rules of PostgreSQL ("Type Conversion"
//! in its manual).

use super::facts::{Signature, facts};
use super::types::PgType;

/// Reason for which no function or operator fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    None,
    Ambiguous,
}

/// Occasion at which a value changes its type. Each allows what those before it allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Context {
    Implicit,
    Assignment,
    Explicit,
}

/// Returns whether PostgreSQL has a cast from one type to another for an occasion.
pub(super) fn castable(from: PgType, to: PgType, context: Context) -> bool {
    let facts = facts();
    if from == to || from == PgType::UNKNOWN || facts.of(to).name == "any" {
        return true;
    }
    if let Some(allowed) = facts.casts.get(&(from, to)) {
        let needed = match allowed {
            'i' => Context::Implicit,
            'a' => Context::Assignment,
            _ => Context::Explicit,
        };
        return needed <= context;
    }
    let (source, target) = (facts.of(from), facts.of(to));
    if let (Some(from), Some(element)) = (source.element, target.element) {
        let vector = to == PgType::OIDVECTOR || to == PgType::Int2Vector;
        return !vector && castable(from, element, context);
    }
    (context >= Context::Assignment && target.category == 'S')
        || (context >= Context::Explicit && source.category == 'S')
}

/// Returns the type that the branches of a `CASE`, the rows of a `UNION` and the like get.
///
/// # Errors
/// Two types that do not go together.
pub(super) fn common_type(kinds: &[PgType]) -> Result<PgType, (PgType, PgType)> {
    let mut common = kinds.first().copied().unwrap_or(PgType::UNKNOWN);
    for kind in kinds.iter().copied() {
        if kind == PgType::UNKNOWN || kind == common {
            continue;
        }
        let (new, old) = (facts().of(kind), facts().of(common));
        if common == PgType::UNKNOWN {
            common = kind;
        } else if new.category != old.category {
            return Err((common, kind));
        } else if !old.preferred
            && castable(common, kind, Context::Implicit)
            && !castable(kind, common, Context::Implicit)
        {
            common = kind;
        }
    }
    Ok(if common == PgType::UNKNOWN { PgType::Text } else { common })
}

/// Returns the function that a call means, with its types.
pub(super) fn function(name: &str, arguments: &[PgType]) -> Result<Signature, Mismatch> {
    let all = facts().functions.get(name).map_or(&[][..], Vec::as_slice);
    let fitting = all.iter().filter_map(|signature| {
        let (given, declared) = (arguments.len(), signature.arguments.len());
        let mut signature = signature.clone();
        if signature.variadic && given + 1 >= declared {
            let last = signature.arguments.pop()?;
            let element = match facts().of(last).name {
                "anyarray" => facts().type_of("anyelement", false)?,
                _ => facts().of(last).element.unwrap_or(last),
            };
            signature.arguments.resize(given.max(declared - 1), element);
        } else if given <= declared && declared - given <= signature.defaults {
            signature.arguments.truncate(given);
        }
        (signature.arguments.len() == given).then_some(signature)
    });
    choose(fitting.collect(), arguments)
}

/// Returns the operator that a name means between two operands, or before one.
pub(super) fn operator(name: &str, arguments: &[PgType]) -> Result<Signature, Mismatch> {
    let all = facts().operators.get(name).map_or(&[][..], Vec::as_slice);
    let fitting: Vec<Signature> = all
        .iter()
        .filter(|signature| signature.arguments.len() == arguments.len())
        .cloned()
        .collect();
    // A constant has the type of the other side, if there is such an operator.
    if let [left, right] = arguments {
        let pair = match (*left, *right) {
            (PgType::UNKNOWN, other) | (other, PgType::UNKNOWN) => [other, other],
            pair => pair.into(),
        };
        if let Some(exact) = fitting.iter().find(|signature| signature.arguments == pair) {
            return Ok(exact.clone());
        }
    }
    choose(fitting, arguments)
}

fn choose(all: Vec<Signature>, arguments: &[PgType]) -> Result<Signature, Mismatch> {
    if let Some(exact) = all.iter().find(|signature| signature.arguments == arguments) {
        return Ok(exact.clone());
    }
    let fitting: Vec<Signature> =
        all.into_iter().filter(|signature| accepts(signature, arguments)).collect();
    let chosen = match fitting.len() {
        0 => return Err(Mismatch::None),
        1 => fitting.into_iter().next(),
        _ => select(fitting, arguments),
    };
    chosen.and_then(|signature| concrete(&signature, arguments)).ok_or(Mismatch::Ambiguous)
}

fn accepts(signature: &Signature, arguments: &[PgType]) -> bool {
    let pairs = signature.arguments.iter().zip(arguments);
    let coerced = pairs.clone().all(|(declared, given)| {
        is_generic(*declared) || castable(*given, *declared, Context::Implicit)
    });
    let all_unknown = || {
        let mut generic = pairs.filter(|(declared, _)| is_generic(**declared));
        generic.all(|(_, given)| *given == PgType::UNKNOWN)
    };
    coerced && (concrete(signature, arguments).is_some() || all_unknown())
}

/// Keeps the candidates that have the most matches.
fn keep_best(candidates: &mut Vec<Signature>, matches: impl Fn(&Signature) -> usize) {
    let best = candidates.iter().map(&matches).max().unwrap_or(0);
    candidates.retain(|signature| matches(signature) == best);
}

/// Chooses one of several functions that all accept the arguments.
fn select(mut candidates: Vec<Signature>, given: &[PgType]) -> Option<Signature> {
    let known = |index: usize| given[index] != PgType::UNKNOWN;
    let positions = || 0..given.len();
    let exact = |signature: &Signature, index: usize| signature.arguments[index] == given[index];
    keep_best(&mut candidates, |signature| {
        positions().filter(|index| known(*index) && exact(signature, *index)).count()
    });
    let preferred = |signature: &Signature, index: usize| {
        let facts = facts();
        let declared = facts.of(signature.arguments[index]);
        declared.preferred && declared.category == facts.of(given[index]).category
    };
    keep_best(&mut candidates, |signature| {
        let fits = |index: &usize| exact(signature, *index) || preferred(signature, *index);
        positions().filter(|index| known(*index) && fits(index)).count()
    });
    if candidates.len() > 1 && !positions().all(known) {
        let slots: Option<Vec<_>> = positions()
            .filter(|index| !known(*index))
            .map(|index| slot(&candidates, index))
            .collect();
        if let Some(slots) = slots {
            let fits = |signature: &Signature| {
                slots.iter().all(|(index, category, preferred)| {
                    let declared = facts().of(signature.arguments[*index]);
                    declared.category == *category && (declared.preferred || !preferred)
                })
            };
            if candidates.iter().any(fits) {
                candidates.retain(fits);
            }
        }
    }
    if candidates.len() > 1 {
        // Constants may have the type that all other arguments have.
        let mut kinds = given.iter().filter(|kind| **kind != PgType::UNKNOWN);
        let kind = kinds.next()?;
        if positions().all(known) || kinds.any(|other| other != kind) {
            return None;
        }
        let same = vec![*kind; given.len()];
        candidates.retain(|signature| accepts(signature, &same));
    }
    if candidates.len() == 1 { candidates.pop() } else { None }
}

/// Returns the category that a constant's argument has in all candidates, or that of texts, and
/// whether a preferred type is among them.
fn slot(candidates: &[Signature], index: usize) -> Option<(usize, char, bool)> {
    let declared = || candidates.iter().map(|signature| facts().of(signature.arguments[index]));
    let first = declared().next()?.category;
    let texts = declared().any(|kind| kind.category == 'S');
    let category = if texts { 'S' } else { first };
    let agreed = texts || declared().all(|kind| kind.category == first);
    let preferred = declared().any(|kind| kind.category == category && kind.preferred);
    agreed.then_some((index, category, preferred))
}

fn is_generic(kind: PgType) -> bool {
    facts().of(kind).name.starts_with("any") && facts().of(kind).name != "any"
}

/// Returns the signature with the types that `anyelement` and the like stand for.
fn concrete(signature: &Signature, given: &[PgType]) -> Option<Signature> {
    let facts = facts();
    let (mut element, mut compatible) = (None, Vec::new());
    for (declared, given) in signature.arguments.iter().zip(given) {
        let name = facts.of(*declared).name;
        if !is_generic(*declared) {
            continue;
        }
        let is_array = name.ends_with("array") && !name.ends_with("nonarray");
        let kind = match *given {
            PgType::UNKNOWN => continue,
            given if is_array => facts.of(given).element?,
            given if name.ends_with("nonarray") && facts.of(given).element.is_some() => {
                return None;
            }
            given => given,
        };
        if name.starts_with("anycompatible") {
            compatible.push(kind);
        } else if *element.get_or_insert(kind) != kind {
            return None;
        }
    }
    let compatible = common_type(&compatible).ok()?;
    let replace = |kind: PgType| {
        let element = match facts.of(kind).name {
            "anyelement" | "anynonarray" | "anyarray" => element?,
            "anycompatible" | "anycompatiblearray" | "anycompatiblenonarray" => compatible,
            _ if is_generic(kind) => return None,
            _ => return Some(kind),
        };
        let is_array = matches!(facts.of(kind).name, "anyarray" | "anycompatiblearray");
        if is_array { facts.of(element).array } else { Some(element) }
    };
    Some(Signature {
        arguments: signature.arguments.iter().map(|kind| replace(*kind)).collect::<Option<_>>()?,
        declared: signature.arguments.clone(),
        result: replace(signature.result)?,
        ..signature.clone()
    })
}
