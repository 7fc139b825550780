/** Field for the value of a setting, in the form that its schema calls for. */

import type { SettingField } from '@conclave/recipes/operations';
import { Choice, Field } from './dialog.tsx';
import { cut } from './format.ts';
import { Muted } from './parts.tsx';

interface InputProps {
  readonly field: SettingField | undefined;
  readonly text: string;
  readonly isSecret: boolean;
  onChange(text: string): void;
}

export function SettingInput({ field, text, isSecret, onChange }: InputProps) {
  const hint = field?.accepts ?? '';
  if (field?.kind === 'boolean' && (text === 'true' || text === 'false'))
    return (
      <div class="field">
        <span id="setting-value">Value</span>
        <span class="switched">
          <button
            type="button"
            role="switch"
            aria-labelledby="setting-value"
            aria-checked={text === 'true'}
            onClick={() => onChange(`${text !== 'true'}`)}
          />
          <code>{text}</code>
        </span>
      </div>
    );
  const choices = field && choicesOf(field);
  if (choices) {
    const options = choices.map((choice) => [JSON.stringify(choice), choice === '' ? '(empty)' : `${choice}`] as const);
    const isListed = options.some(([value]) => value === text);
    return (
      <Choice label="Value" value={isListed ? text : ''} options={isListed ? options : [['', 'Choose…'], ...options]} onChange={onChange} />
    );
  }
  if (field && isNumber(field))
    return (
      <label class={isSecret ? 'field secret' : 'field'}>
        <span>
          Value <Muted>{hint}</Muted>
        </span>
        <input
          type="number"
          // A step counts from `min`, which therefore must be whole.
          min={field.kind === 'integer' && field.minimum !== undefined ? Math.ceil(field.minimum) : field.minimum}
          max={field.maximum}
          step={field.kind === 'integer' ? 1 : 'any'}
          autocomplete="off"
          value={text}
          aria-invalid={text !== '' && faultOf(field, text) !== undefined}
          onInput={(event) => onChange(event.currentTarget.value)}
        />
      </label>
    );
  return (
    <div class={isSecret ? 'secret' : undefined}>
      <Field
        label="Value"
        hint={field?.kind === 'json' ? `${hint && `${hint}, `}in JSON` : hint}
        lines={Math.min(8, Math.max(field?.kind === 'json' ? 3 : 1, text.split('\n').length + Math.floor(text.length / 60)))}
        value={text}
        onChange={onChange}
      />
    </div>
  );
}

/** Returns the text that the field shows for a value. */
export function inputOf(field: SettingField | undefined, value: unknown): string {
  if (typeof value !== 'string') return JSON.stringify(value);
  // Without a schema, only quotes tell the text "500" from the number.
  const isJson = field === undefined ? meaningOf(value) !== value : field.kind === 'json' || choicesOf(field) !== undefined;
  return isJson ? JSON.stringify(value) : value;
}

/** Returns the value that a stored text stands for. */
export function meaningOf(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    // A text needs no quotes.
    return text;
  }
}

/** Returns the text to store. In quotes, a text such as `null` or an empty one stays a text. */
export function storedOf(field: SettingField | undefined, text: string): string {
  if (field?.kind === 'text') return JSON.stringify(text);
  // A browser accepts `.5` and `007`, which are no JSON.
  return field && isNumber(field) && Math.abs(Number(text)) <= Number.MAX_SAFE_INTEGER ? `${Number(text)}` : text;
}

/** Says why the field does not take a text, without quoting it. */
export function faultOf(field: SettingField | undefined, text: string): string | undefined {
  if (field === undefined) return undefined;
  const { kind, accepts, minimum = -Infinity, maximum = Infinity, above = -Infinity, below = Infinity } = field;
  const enter = (fault: string): string => `${fault} Enter ${cut(accepts ?? 'another value', 300)}.`;
  if (choicesOf(field))
    return choicesOf(field)?.some((choice) => JSON.stringify(choice) === text) ? undefined : enter('This is not a choice.');
  if (kind === 'text') {
    // JSON Schema counts code points.
    const { length } = Array.from(text);
    return length < minimum ? enter('This is too short.') : length > maximum ? enter('This is too long.') : undefined;
  }
  if (kind === 'json') {
    try {
      // A text needs no quotes.
      if (/^\s*["[{]/.test(text)) JSON.parse(text);
      return undefined;
    } catch {
      return 'This is not valid JSON. Check its quotes, commas and brackets.';
    }
  }
  const value = Number(text);
  if (text.trim() === '' || !Number.isFinite(value)) return enter('This is not a number.');
  if (value < minimum || value <= above) return enter('This is too small.');
  if (value > maximum || value >= below) return enter('This is too large.');
  return kind === 'integer' && !Number.isInteger(value) ? enter('This is not a whole number.') : undefined;
}

function choicesOf({ kind, choices }: SettingField): SettingField['choices'] {
  return kind === 'boolean' ? [true, false] : choices;
}

function isNumber({ kind }: SettingField): boolean {
  return kind === 'integer' || kind === 'number';
}
