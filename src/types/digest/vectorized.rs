//! SHA-256 (FIPS 180-4) of sixteen messages at once, one in each element of the CPU's vector registers.
//!
//! A batch has hundreds of short commands, and without SHA instructions their digests take half of a replica's CPU time.
//! The code is safe and the same for every CPU: the compiler turns the loops over elements into vector instructions.
//! Invariant: no branch or index depends on a message's content.

use std::array::from_fn;

pub(super) const WIDTH: usize = 16;
const BLOCK_BYTES: usize = 64;

/// One word of each message.
type Words = [u32; WIDTH];

const INITIAL_STATE: [u32; 8] =
    [0x6a09_e667, 0xbb67_ae85, 0x3c6e_f372, 0xa54f_f53a, 0x510e_527f, 0x9b05_688c, 0x1f83_d9ab, 0x5be0_cd19];

#[rustfmt::skip]
const ROUND_CONSTANTS: [u32; 64] = [
    0x428a_2f98, 0x7137_4491, 0xb5c0_fbcf, 0xe9b5_dba5, 0x3956_c25b, 0x59f1_11f1, 0x923f_82a4, 0xab1c_5ed5,
    0xd807_aa98, 0x1283_5b01, 0x2431_85be, 0x550c_7dc3, 0x72be_5d74, 0x80de_b1fe, 0x9bdc_06a7, 0xc19b_f174,
    0xe49b_69c1, 0xefbe_4786, 0x0fc1_9dc6, 0x240c_a1cc, 0x2de9_2c6f, 0x4a74_84aa, 0x5cb0_a9dc, 0x76f9_88da,
    0x983e_5152, 0xa831_c66d, 0xb003_27c8, 0xbf59_7fc7, 0xc6e0_0bf3, 0xd5a7_9147, 0x06ca_6351, 0x1429_2967,
    0x27b7_0a85, 0x2e1b_2138, 0x4d2c_6dfc, 0x5338_0d13, 0x650a_7354, 0x766a_0abb, 0x81c2_c92e, 0x9272_2c85,
    0xa2bf_e8a1, 0xa81a_664b, 0xc24b_8b70, 0xc76c_51a3, 0xd192_e819, 0xd699_0624, 0xf40e_3585, 0x106a_a070,
    0x19a4_c116, 0x1e37_6c08, 0x2748_774c, 0x34b0_bcb5, 0x391c_0cb3, 0x4ed8_aa4a, 0x5b9c_ca4f, 0x682e_6ff3,
    0x748f_82ee, 0x78a5_636f, 0x84c8_7814, 0x8cc7_0208, 0x90be_fffa, 0xa450_6ceb, 0xbef9_a3f7, 0xc671_78f2,
];

/// Returns whether this beats hashing one message after another. Every element runs as long as the longest message needs.
pub(super) fn is_faster(messages: &[&[u8]]) -> bool {
    let blocks = || messages.iter().map(|message| block_count(message));
    // At least two thirds of the vector elements must do useful work.
    is_x86_feature_detected!("avx2")
        && !is_x86_feature_detected!("sha")
        && 3 * blocks().sum::<usize>() >= 2 * WIDTH * blocks().max().unwrap_or(1)
}

/// Returns the SHA-256 digests of up to [`WIDTH`] messages, computed side by side. Element `i` of each array
/// belongs to message `i`, and the digests of unused elements are meaningless.
pub(super) fn sha256(messages: &[&[u8]]) -> [[u8; 32]; WIDTH] {
    let mut state = INITIAL_STATE.map(|word| [word; WIDTH]);
    let mut digests = [[0; 32]; WIDTH];
    let mut blocks = [[0; BLOCK_BYTES]; WIDTH];
    for index in 0..messages.iter().map(|message| block_count(message)).max().unwrap_or(0) {
        for (block, message) in blocks.iter_mut().zip(messages) {
            *block = padded_block(message, index);
        }
        compress(&mut state, &blocks);
        // A message's digest is the state after its own last block. Longer messages continue.
        for element in (0..messages.len()).filter(|element| block_count(messages[*element]) == index + 1) {
            let words: [[u8; 4]; 8] = from_fn(|word| state[word][element].to_be_bytes());
            digests[element].copy_from_slice(words.as_flattened());
        }
    }
    digests
}

/// Counts the blocks of a message with its padding, which is at least a marker byte and a 64-bit length.
const fn block_count(message: &[u8]) -> usize {
    (message.len() + 9).div_ceil(BLOCK_BYTES)
}

/// Returns block `index` of the message with SHA-256's padding: the byte 0x80, zeros, and the length in bits.
fn padded_block(message: &[u8], index: usize) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    // A block that starts beyond the end of the message has no 0x80, because the previous block has it.
    if let Some(rest) = message.get(index * BLOCK_BYTES..) {
        if let Some(whole) = rest.first_chunk() {
            return *whole;
        }
        block[..rest.len()].copy_from_slice(rest);
        block[rest.len()] = 0x80;
    }
    if index + 1 == block_count(message) {
        block[BLOCK_BYTES - 8..].copy_from_slice(&(8 * message.len() as u64).to_be_bytes());
    }
    block
}

/// Applies SHA-256's compression function (FIPS 180-4, section 6.2.2) to one block of each message, and
/// updates `state`. The variables have the standard's names, and hold one element for each message.
#[multiversion::multiversion(targets("x86_64+avx2"))]
fn compress(state: &mut [Words; 8], blocks: &[[u8; BLOCK_BYTES]; WIDTH]) {
    let mut schedule = [[0; WIDTH]; 64];
    for (element, block) in blocks.iter().enumerate() {
        for (words, bytes) in schedule.iter_mut().zip(block.as_chunks().0) {
            words[element] = u32::from_be_bytes(*bytes);
        }
    }
    // Expand the block's 16 words into one word for each round.
    for t in 16..64 {
        schedule[t] = each_element(|element| {
            let w = |back: usize| schedule[t - back][element];
            let s0 = w(15).rotate_right(7) ^ w(15).rotate_right(18) ^ (w(15) >> 3);
            let s1 = w(2).rotate_right(17) ^ w(2).rotate_right(19) ^ (w(2) >> 10);
            w(16).wrapping_add(s0).wrapping_add(w(7)).wrapping_add(s1)
        });
    }
    // A round computes a new `a` and a new `e`. The other six variables are their three previous values, so
    // these arrays keep all values instead: four initial ones, oldest first, and one for each of the 64
    // rounds. `a(0)` to `a(3)` below are the standard's a to d, and `e(0)` to `e(3)` its e to h.
    let mut a = [[0; WIDTH]; 68];
    let mut e = [[0; WIDTH]; 68];
    for back in 0..4 {
        a[3 - back] = state[back];
        e[3 - back] = state[4 + back];
    }
    for (t, constant) in ROUND_CONSTANTS.into_iter().enumerate() {
        let t1 = each_element(|element| {
            let e = |back: usize| e[t + 3 - back][element];
            let sum = e(0).rotate_right(6) ^ e(0).rotate_right(11) ^ e(0).rotate_right(25);
            let choice = (e(0) & e(1)) ^ (!e(0) & e(2));
            e(3).wrapping_add(sum)
                .wrapping_add(choice)
                .wrapping_add(constant)
                .wrapping_add(schedule[t][element])
        });
        e[t + 4] = each_element(|element| a[t][element].wrapping_add(t1[element]));
        a[t + 4] = each_element(|element| {
            let a = |back: usize| a[t + 3 - back][element];
            let sum = a(0).rotate_right(2) ^ a(0).rotate_right(13) ^ a(0).rotate_right(22);
            let majority = (a(0) & a(1)) ^ (a(0) & a(2)) ^ (a(1) & a(2));
            t1[element].wrapping_add(sum).wrapping_add(majority)
        });
    }
    // Add the last round's variables to the state.
    for back in 0..4 {
        state[back] = each_element(|element| state[back][element].wrapping_add(a[67 - back][element]));
        state[4 + back] =
            each_element(|element| state[4 + back][element].wrapping_add(e[67 - back][element]));
    }
}

/// Like `from_fn`, but always inlined, so that it is compiled for the caller's CPU features.
#[inline(always)]
fn each_element(word: impl Fn(usize) -> u32) -> Words {
    let mut words = [0; WIDTH];
    for (element, slot) in words.iter_mut().enumerate() {
        *slot = word(element);
    }
    words
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::{WIDTH, sha256};

    #[test]
    fn every_element_agrees_with_sha2_for_every_length_beside_shorter_and_longer_messages() {
        let bytes = Vec::from_iter((0..=250).cycle().step_by(7).take(400));
        for length in 0..300 {
            let all =
                Vec::from_iter((0..WIDTH).map(|element| &bytes[element..][..(length + 37 * element) % 300]));
            for messages in [&all[..], &all[..length % WIDTH]] {
                for (message, digest) in messages.iter().zip(sha256(messages)) {
                    assert_eq!(digest[..], Sha256::digest(message)[..], "{} bytes", message.len());
                }
            }
        }
    }
}
