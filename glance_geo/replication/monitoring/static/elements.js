// SPDX-License-Identifier: Apache-2.0
// Elements that are updated in place, so that focus, scrolling and selected
// text survive. Whatever the agent sends becomes text, never markup.

import {tone} from './words.js';

/** Gives each parent one child of the form "tag.class" per datum. */
export function join(parents, form, data, key) {
  const [tag, ...classes] = form.split('.');
  const children = parents.selectAll(`:scope > ${form}`).data(data, key);
  children.exit().remove();
  children.enter().append(tag).attr('class', classes.join(' ') || null);
  return key ? children.order() : children;
}

/** Gives each parent one child, which shares its datum. */
export const child = (parents, form) => join(parents, form, datum => [datum]);

/** Sets the text, a value or a function of the datum, if it has changed. */
export function write(elements, text) {
  return elements.each(function (datum) {
    const next = String(d3.functor(text)(datum) ?? '');
    if (this.textContent !== next) this.textContent = next;
  });
}

export function badge(elements, state, text = state) {
  return write(elements, text)
    .classed('badge', true)
    .attr('data-tone', datum => tone(d3.functor(state)(datum)));
}

/**
 * Returns a function that shows rows in a table, sorted by the column whose
 * title was pressed last; at first by the one with `isState`.
 *
 * A column has a `title` and functions of a row: `text`, `order` and maybe `note`.
 */
export function sortedTable(selector, columns) {
  const table = d3.select(selector);
  const titles = join(table.append('thead').append('tr'), 'th', columns);
  const body = table.append('tbody');
  let by = columns.find(column => column.isState);
  let direction = 'ascending';
  let rows = [];

  function show(next) {
    rows = next;
    titles.attr('aria-sort', column => (column === by ? direction : null));
    const sorted = rows.toSorted((a, b) => d3[direction](by.order(a) ?? -1, by.order(b) ?? -1));
    const cells = join(join(body, 'tr', sorted), 'td', row => columns.map(column => ({
      column, text: column.text(row), note: column.note?.(row),
    }))).classed('number', cell => cell.column.isNumber);
    const texts = write(child(cells, 'span'), cell => cell.text);
    badge(texts.filter(cell => cell.column.isState), cell => cell.text);
    write(child(cells.filter(cell => cell.column.note), 'small'), cell => cell.note);
  }

  titles.classed('number', column => column.isNumber)
    .append('button')
    .text(column => column.title)
    .on('click', column => {
      const descends = column === by ? direction === 'ascending' : column.isNumber;
      [by, direction] = [column, descends ? 'descending' : 'ascending'];
      show(rows);
    });
  return show;
}
